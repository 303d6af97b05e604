// Package scaffold has the shape that kubebuilder gives a new operator. Its suite also starts a manager.
package scaffold

import (
	"context"

	"k8s.io/apimachinery/pkg/runtime"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"example.com/widgets"
)

// WidgetReconciler records in a widget's status that it has seen the spec. It has no bug.
type WidgetReconciler struct {
	client.Client
	Scheme *runtime.Scheme
}

// Reconcile implements reconcile.Reconciler.
func (r *WidgetReconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	widget := &widgets.Widget{}
	if err := r.Get(ctx, request.NamespacedName, widget); err != nil || widget.Status.ObservedGeneration == widget.Generation {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	widget.Status.ObservedGeneration = widget.Generation
	return ctrl.Result{}, r.Status().Update(ctx, widget)
}

// SetupWithManager lets the manager call Reconcile for each event of a widget.
func (r *WidgetReconciler) SetupWithManager(mgr ctrl.Manager) error {
	return ctrl.NewControllerManagedBy(mgr).For(&widgets.Widget{}).Complete(r)
}
