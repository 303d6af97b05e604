package apps

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

func init() { scenarios["password"] = scenario{controller: setUpPassword, test: testPassword} }

// database makes a password once, gives the server a moment, and then opens it to clients.
// The buggy twin "upserts" the Secret that its cache lacks, and so replaces a password that is in use.
type database struct {
	client.Client
	live  client.Reader
	buggy bool
}

func (r *database) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	app := &App{}
	if err := r.live.Get(ctx, request.NamespacedName, app); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	if err := r.ensurePassword(ctx, app); err != nil {
		return ctrl.Result{}, err
	}
	switch app.Status.Phase {
	case "":
		app.Status.Phase = "Starting"
		if err := r.Status().Update(ctx, app); err != nil {
			return ctrl.Result{}, err
		}
		return ctrl.Result{RequeueAfter: 300 * time.Millisecond}, nil
	case "Starting":
		service := &corev1.Service{ObjectMeta: childOf(app, app.Name), Spec: corev1.ServiceSpec{
			ClusterIP: corev1.ClusterIPNone, Selector: map[string]string{"app": app.Name}, Ports: []corev1.ServicePort{{Port: 5432}}}}
		if err := r.Create(ctx, service); client.IgnoreAlreadyExists(err) != nil {
			return ctrl.Result{}, err
		}
		app.Status.Phase = "Serving"
		return ctrl.Result{}, r.Status().Update(ctx, app)
	}
	return ctrl.Result{}, nil
}

func (r *database) ensurePassword(ctx context.Context, app *App) error {
	secret := &corev1.Secret{ObjectMeta: childOf(app, app.Name+"-admin"), Data: map[string][]byte{"password": []byte(rand.Text())}}
	if err := r.Get(ctx, client.ObjectKeyFromObject(secret), &corev1.Secret{}); !apierrors.IsNotFound(err) {
		return err
	}
	err := r.Create(ctx, secret)
	if r.buggy && apierrors.IsAlreadyExists(err) {
		return r.Update(ctx, secret)
	}
	return client.IgnoreAlreadyExists(err)
}

// passes belongs to the suite: its wrapper tells the test of each pass, and waits until the test has listened.
var passes chan ctrl.Request

func setUpPassword(mgr ctrl.Manager, buggy bool) error {
	inner, announce := &database{mgr.GetClient(), mgr.GetAPIReader(), buggy}, make(chan ctrl.Request)
	passes = announce
	if _, err := mgr.GetCache().GetInformer(ctx, &corev1.Secret{}); err != nil {
		return err
	}
	return ctrl.NewControllerManagedBy(mgr).For(&App{}, builder.WithPredicates(predicate.GenerationChangedPredicate{})).Complete(reconcile.Func(
		func(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
			select {
			case announce <- request:
				return inner.Reconcile(ctx, request)
			case <-ctx.Done():
				return ctrl.Result{}, nil
			}
		}))
}

func expectPass(t *testing.T) {
	t.Helper()
	select {
	case <-passes:
	case <-time.After(10 * time.Second):
		t.Fatal("timed out waiting for a reconcile request")
	}
}

func testPassword(t *testing.T, namespace string) {
	app := createApp(t, namespace, AppSpec{})
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "shop-admin"}}
	expectPass(t)
	eventually(t, "there is a password", func() bool { return exists(secret) })
	first := string(secret.Data["password"])
	expectPass(t)
	eventually(t, "the database serves", func() bool { return exists(app) && app.Status.Phase == "Serving" })
	eventually(t, "the Secret is read again", func() bool { return exists(secret) })
	if string(secret.Data["password"]) != first {
		t.Fatal("the password has changed")
	}
}
