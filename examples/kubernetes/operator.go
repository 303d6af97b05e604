// Package widgets is a small operator: it keeps the color of each Widget in a ConfigMap of the same name.
package widgets

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

// operator reads from the manager's cache, and writes to the API server.
type operator struct {
	client.Client
}

// AddOperator lets a manager run the operator.
func AddOperator(runner manager.Manager) error {
	return builder.ControllerManagedBy(runner).For(&Widget{}).Owns(&corev1.ConfigMap{}).
		Complete(operator{runner.GetClient()})
}

func (o operator) Reconcile(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
	widget := &Widget{}
	if err := o.Get(ctx, request.NamespacedName, widget); err != nil {
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	if err := o.writeConfigMap(ctx, widget); err != nil {
		return reconcile.Result{}, err
	}
	// A failed update may have been applied. Without this check, its rollout would count twice.
	if widget.Status.ObservedGeneration == widget.Generation {
		return reconcile.Result{}, nil
	}
	widget.Status = WidgetStatus{ObservedGeneration: widget.Generation, Rollouts: widget.Status.Rollouts + 1}
	return reconcile.Result{}, o.Status().Update(ctx, widget)
}

func (o operator) writeConfigMap(ctx context.Context, widget *Widget) error {
	wanted := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: widget.Namespace, Name: widget.Name},
		Data:       map[string]string{"color": widget.Spec.Color},
	}
	if err := controllerutil.SetControllerReference(widget, wanted, o.Scheme()); err != nil {
		return err
	}
	cached := &corev1.ConfigMap{}
	switch err := o.Get(ctx, client.ObjectKeyFromObject(wanted), cached); {
	case errors.IsNotFound(err):
		// The cache may be stale. Ignoring "already exists" would leave the old color in place.
		if err := o.Create(ctx, wanted); !errors.IsAlreadyExists(err) {
			return err
		}
	case err != nil || cached.Data["color"] == widget.Spec.Color:
		return err
	}
	return o.Update(ctx, wanted)
}
