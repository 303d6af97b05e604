package apps

import (
	"context"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
)

func init() { scenarios["tolerations"] = scenario{controller: agent, test: testTolerations} }

func templateOf(app *App) (*metav1.LabelSelector, corev1.PodTemplateSpec) {
	labels := map[string]string{"app": app.Name}
	return &metav1.LabelSelector{MatchLabels: labels}, corev1.PodTemplateSpec{
		ObjectMeta: metav1.ObjectMeta{Labels: labels},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "main", Image: "main"}}},
	}
}

// agent merges the user's tolerations with its own in a set. The buggy twin lists the set unsorted.
func agent(mgr ctrl.Manager, buggy bool) error {
	c := mgr.GetClient()
	return ctrl.NewControllerManagedBy(mgr).For(&App{}).Owns(&appsv1.DaemonSet{}).Complete(forApps(c, func(ctx context.Context, app *App) error {
		taints := sets.New("node-role.kubernetes.io/control-plane", "CriticalAddonsOnly", "example.com/draining")
		taints.Insert(strings.Fields(app.Spec.Config)...)
		keys := sets.List(taints)
		if buggy {
			keys = taints.UnsortedList()
		}
		daemons := &appsv1.DaemonSet{ObjectMeta: childOf(app, app.Name)}
		_, err := controllerutil.CreateOrPatch(ctx, c, daemons, func() error {
			if daemons.Spec.Selector == nil {
				daemons.Spec.Selector, daemons.Spec.Template = templateOf(app)
			}
			pod := &daemons.Spec.Template.Spec
			pod.Tolerations = nil
			for _, key := range keys {
				pod.Tolerations = append(pod.Tolerations, corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists})
			}
			return nil
		})
		return err
	}))
}

func testTolerations(t *testing.T, namespace string) {
	app := createApp(t, namespace, AppSpec{Config: "gpu spot"})
	tolerates := func(count int) func() bool {
		return func() bool {
			daemons := &appsv1.DaemonSet{ObjectMeta: like(app)}
			return exists(daemons) && len(daemons.Spec.Template.Spec.Tolerations) == count
		}
	}
	eventually(t, "five taints are tolerated", tolerates(5))
	changeApp(t, app, func(spec *AppSpec) { spec.Config = "gpu spot arm CriticalAddonsOnly" })
	eventually(t, "six taints are tolerated", tolerates(6))
	awaitHandled(t, app)
}
