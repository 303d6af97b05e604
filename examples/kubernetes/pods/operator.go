// Package pods is an operator that runs three Pods for each Widget. With BUG=1 it trusts its cache too much.
// Its test passes both ways, but this finds the bug:
//
//	BUG=1 rusd explore --envtest 'go test ./pods'
package pods

import (
	"context"
	"fmt"
	"os"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"example.com/widgets"
)

const replicas = 3

// operator reads from the manager's cache, and writes to the API server.
type operator struct {
	client.Client
}

// AddOperator lets a manager run the operator.
func AddOperator(runner manager.Manager) error {
	// New Pods need no event, because Reconcile requeues itself after creating them.
	notNew := builder.WithPredicates(predicate.Funcs{CreateFunc: func(event.CreateEvent) bool { return false }})
	return builder.ControllerManagedBy(runner).For(&widgets.Widget{}).Owns(&corev1.Pod{}, notNew).
		Complete(operator{runner.GetClient()})
}

func (o operator) Reconcile(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
	widget := &widgets.Widget{}
	if err := o.Get(ctx, request.NamespacedName, widget); err != nil {
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	cached := &corev1.PodList{}
	if err := o.List(ctx, cached, client.InNamespace(widget.Namespace), labelsOf(widget)); err != nil {
		return reconcile.Result{}, err
	}
	if len(cached.Items) < replicas {
		for _, name := range namesToCreate(widget, len(cached.Items)) {
			if err := o.createPod(ctx, widget, name); err != nil {
				return reconcile.Result{}, err
			}
		}
		return reconcile.Result{RequeueAfter: 500 * time.Millisecond}, nil
	}
	if widget.Status.ObservedGeneration == widget.Generation {
		return reconcile.Result{}, nil
	}
	widget.Status.ObservedGeneration = widget.Generation
	return reconcile.Result{}, o.Status().Update(ctx, widget)
}

func namesToCreate(widget *widgets.Widget, cached int) (names []metav1.ObjectMeta) {
	if os.Getenv("BUG") == "1" {
		// A stale cache is missing the Pods of the last reconcile, so they are created again under new names.
		for range replicas - cached {
			names = append(names, metav1.ObjectMeta{GenerateName: widget.Name + "-"})
		}
		return names
	}
	// With fixed names, the API server rejects Pods that already exist, even if the cache is stale.
	for number := range replicas {
		names = append(names, metav1.ObjectMeta{Name: fmt.Sprint(widget.Name, "-", number)})
	}
	return names
}

func (o operator) createPod(ctx context.Context, widget *widgets.Widget, name metav1.ObjectMeta) error {
	pod := &corev1.Pod{ObjectMeta: name}
	pod.Namespace, pod.Labels = widget.Namespace, labelsOf(widget)
	pod.Spec.Containers = []corev1.Container{{Name: "widget", Image: "example.com/widget"}}
	if err := controllerutil.SetControllerReference(widget, pod, o.Scheme()); err != nil {
		return err
	}
	return client.IgnoreAlreadyExists(o.Create(ctx, pod))
}

func labelsOf(widget *widgets.Widget) client.MatchingLabels {
	return client.MatchingLabels{"example.com/widget": widget.Name}
}
