package apps

// The controller is correct, and the same for both twins. NAME has a racy test, and NAME-fixed its repair.

import (
	"context"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

var (
	manager ctrl.Manager
	isRacy  bool
)

func init() {
	scenarios["racy-selector"] = scenario{controller: server, test: testSelector}
	scenarios["racy-rollout"] = scenario{controller: server, test: testRollout}
}

// server creates a Deployment without replicas, then a ConfigMap that the Deployment owns, and then scales it up.
func server(mgr ctrl.Manager, racy bool) error {
	manager, isRacy = mgr, racy
	c := mgr.GetClient()
	return ctrl.NewControllerManagedBy(mgr).For(&App{}).Owns(&appsv1.Deployment{}).Complete(forApps(c, func(ctx context.Context, app *App) error {
		deployment := &appsv1.Deployment{ObjectMeta: childOf(app, app.Name)}
		err := mgr.GetAPIReader().Get(ctx, client.ObjectKeyFromObject(app), deployment)
		if apierrors.IsNotFound(err) {
			deployment.Spec.Replicas = new(int32)
			deployment.Spec.Selector, deployment.Spec.Template = templateOf(app)
			err = c.Create(ctx, deployment)
		}
		if err != nil {
			return err
		}
		wanted := int32(app.Spec.Replicas)
		if *deployment.Spec.Replicas != wanted {
			config := &corev1.ConfigMap{ObjectMeta: like(app), Data: map[string]string{"cluster-id": string(deployment.UID)}}
			config.OwnerReferences = []metav1.OwnerReference{*metav1.NewControllerRef(deployment, appsv1.SchemeGroupVersion.WithKind("Deployment"))}
			if err := c.Create(ctx, config); client.IgnoreAlreadyExists(err) != nil {
				return err
			}
			deployment.Spec.Replicas = &wanted
			if err := c.Update(ctx, deployment); err != nil {
				return err
			}
		}
		available := metav1.Condition{Type: "Available", Status: metav1.ConditionFalse, Reason: "WaitingForPods"}
		if deployment.Status.ReadyReplicas >= wanted {
			available.Status, available.Reason = metav1.ConditionTrue, "PodsReady"
		}
		meta.SetStatusCondition(&app.Status.Conditions, available)
		return nil
	}))
}

// testSelector labels an app, and lists by that label. The repair lists with a reader that has no cache.
func testSelector(t *testing.T, namespace string) {
	reader := manager.GetAPIReader()
	if isRacy {
		reader = manager.GetClient()
	}
	app := createApp(t, namespace, AppSpec{Replicas: 1})
	awaitHandled(t, app)
	must(t, k8s.Patch(ctx, app, client.RawPatch(types.MergePatchType, []byte(`{"metadata":{"labels":{"team":"payments"}}}`))))
	time.Sleep(150 * time.Millisecond)
	found := &AppList{}
	must(t, reader.List(ctx, found, client.InNamespace(namespace), client.MatchingLabels{"team": "payments"}))
	if len(found.Items) != 1 {
		t.Fatalf("the team has %d apps, want 1", len(found.Items))
	}
}

// testRollout plays the Deployment controller. The repair has no retry: it waits until the operator is done with the Deployment.
func testRollout(t *testing.T, namespace string) {
	app := createApp(t, namespace, AppSpec{Replicas: 2})
	if isRacy {
		time.Sleep(400 * time.Millisecond)
	} else {
		awaitHandled(t, app)
	}
	deployment := &appsv1.Deployment{ObjectMeta: like(app)}
	eventually(t, "the Deployment exists", func() bool { return exists(deployment) })
	deployment.Status = appsv1.DeploymentStatus{Replicas: 2, ReadyReplicas: 2, AvailableReplicas: 2}
	must(t, k8s.Status().Update(ctx, deployment))
	eventually(t, "the app is available", func() bool { return exists(app) && meta.IsStatusConditionTrue(app.Status.Conditions, "Available") })
}
