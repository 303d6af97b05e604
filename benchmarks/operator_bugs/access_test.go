package apps

import (
	"context"
	"errors"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
)

func init() { scenarios["last-error"] = scenario{controller: access, test: testAccess} }

// access applies three objects that let the app read one Secret. The buggy twin keeps only the last object's error.
func access(mgr ctrl.Manager, buggy bool) error {
	c := mgr.GetClient()
	return ctrl.NewControllerManagedBy(mgr).For(&App{}, builder.WithPredicates(predicate.GenerationChangedPredicate{})).Complete(forApps(c, func(ctx context.Context, app *App) error {
		rbac := rbacv1.SchemeGroupVersion.String()
		var err error
		for _, object := range []client.Object{
			&corev1.ServiceAccount{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "ServiceAccount"}, ObjectMeta: childOf(app, app.Name)},
			&rbacv1.Role{TypeMeta: metav1.TypeMeta{APIVersion: rbac, Kind: "Role"}, ObjectMeta: childOf(app, app.Name),
				Rules: []rbacv1.PolicyRule{{APIGroups: []string{""}, Resources: []string{"secrets"}, Verbs: []string{"get"}, ResourceNames: []string{app.Spec.Config}}}},
			&rbacv1.RoleBinding{TypeMeta: metav1.TypeMeta{APIVersion: rbac, Kind: "RoleBinding"}, ObjectMeta: childOf(app, app.Name),
				RoleRef:  rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: app.Name},
				Subjects: []rbacv1.Subject{{Kind: "ServiceAccount", Namespace: app.Namespace, Name: app.Name}}},
		} {
			applied := c.Patch(ctx, object, client.Apply, client.FieldOwner("access"), client.ForceOwnership)
			if buggy {
				err = applied
			} else {
				err = errors.Join(err, applied)
			}
		}
		if err != nil {
			return err
		}
		app.Status.Phase = "Granted"
		return nil
	}))
}

func testAccess(t *testing.T, namespace string) {
	app := createApp(t, namespace, AppSpec{Config: "staging-key"})
	check := func(secret string) {
		t.Helper()
		eventually(t, "access is granted", func() bool {
			return exists(app) && app.Status.Phase == "Granted" && app.Status.ObservedGeneration == app.Generation
		})
		role := &rbacv1.Role{}
		for _, object := range []client.Object{&corev1.ServiceAccount{}, role, &rbacv1.RoleBinding{}} {
			must(t, k8s.Get(ctx, client.ObjectKeyFromObject(app), object))
		}
		if got := role.Rules[0].ResourceNames; !slices.Equal(got, []string{secret}) {
			t.Fatalf("the Role allows %v, want %s", got, secret)
		}
	}
	check("staging-key")
	changeApp(t, app, func(spec *AppSpec) { spec.Config = "production-key" })
	check("production-key")
}
