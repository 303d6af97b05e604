// Package apps has small controllers for one custom resource. Each has a bug, and a twin without it.
package apps

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

var version = schema.GroupVersion{Group: "example.com", Version: "v1"}

type App struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              AppSpec   `json:"spec"`
	Status            AppStatus `json:"status"`
}

type AppSpec struct {
	Replicas int               `json:"replicas,omitempty"`
	Config   string            `json:"config,omitempty"`
	Env      map[string]string `json:"env,omitempty"`
}

type AppStatus struct {
	ObservedGeneration int64              `json:"observedGeneration,omitempty"`
	Conditions         []metav1.Condition `json:"conditions,omitempty"`
	Phase              string             `json:"phase,omitempty"`
}

type AppList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []App `json:"items"`
}

func AddToScheme(scheme *runtime.Scheme) {
	scheme.AddKnownTypes(version, &App{}, &AppList{})
	metav1.AddToGroupVersion(scheme, version)
}

func (app *App) DeepCopy() *App {
	copied := *app
	app.ObjectMeta.DeepCopyInto(&copied.ObjectMeta)
	copied.Spec.Env = maps.Clone(app.Spec.Env)
	copied.Status.Conditions = slices.Clone(app.Status.Conditions)
	return &copied
}

func (app *App) DeepCopyObject() runtime.Object { return app.DeepCopy() }

func (list *AppList) DeepCopyObject() runtime.Object {
	copied := &AppList{TypeMeta: list.TypeMeta, ListMeta: *list.ListMeta.DeepCopy()}
	for _, app := range list.Items {
		copied.Items = append(copied.Items, *app.DeepCopy())
	}
	return copied
}

// childOf returns the metadata of an object that the app owns. A name that ends with "-" is a generateName.
func childOf(app *App, name string) metav1.ObjectMeta {
	child := metav1.ObjectMeta{
		Namespace:       app.Namespace,
		Name:            name,
		Labels:          map[string]string{"app": app.Name},
		OwnerReferences: []metav1.OwnerReference{*metav1.NewControllerRef(app, version.WithKind("App"))},
	}
	if name[len(name)-1] == '-' {
		child.Name, child.GenerateName = "", name
	}
	return child
}

func childrenOf(app *App) []client.ListOption {
	return []client.ListOption{client.InNamespace(app.Namespace), client.MatchingLabels{"app": app.Name}}
}

func checksum(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))[:12] }

// forApps makes a reconciler that reads the app from the cache, calls work, and saves the status if it has changed.
func forApps(c client.Client, work func(context.Context, *App) error) reconcile.Func {
	return func(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
		app := &App{}
		if err := c.Get(ctx, request.NamespacedName, app); err != nil {
			return ctrl.Result{}, client.IgnoreNotFound(err)
		}
		before := app.DeepCopy()
		if err := work(ctx, app); err != nil {
			return ctrl.Result{}, err
		}
		app.Status.ObservedGeneration = app.Generation
		if equality.Semantic.DeepEqual(before.Status, app.Status) {
			return ctrl.Result{}, nil
		}
		return ctrl.Result{}, client.IgnoreNotFound(c.Status().Update(ctx, app))
	}
}
