// An ordinary envtest suite, which knows nothing of rusd and runs on any etcd.
package plain

import (
	"context"
	"fmt"
	"log"
	"os"
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	runtimelog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"example.com/widgets"
)

var live client.Client // has no cache

func TestMain(m *testing.M) {
	if os.Getenv("KUBEBUILDER_ASSETS") == "" {
		log.Fatal("set KUBEBUILDER_ASSETS to the folder of kube-apiserver")
	}
	if err := runWithOperator(m); err != nil {
		log.Fatal(err)
	}
}

func runWithOperator(m *testing.M) error {
	runtimelog.SetLogger(logr.Discard())
	widgets.AddToScheme(scheme.Scheme)
	environment := &envtest.Environment{CRDDirectoryPaths: []string{"../crd.yaml"}, ControlPlaneStartTimeout: 2 * time.Minute}
	apiServer, err := environment.Start()
	if err != nil {
		return fmt.Errorf("envtest did not start: %w", err)
	}
	defer environment.Stop()
	if live, err = client.New(apiServer, client.Options{}); err != nil {
		return err
	}
	runner, err := manager.New(apiServer, manager.Options{Metrics: metrics.Options{BindAddress: "0"}})
	if err != nil {
		return err
	}
	if err := widgets.AddOperator(runner); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan error)
	go func() { stopped <- runner.Start(ctx) }()
	m.Run()
	stop()
	return <-stopped
}

func TestAWidgetGetsAConfigMap(t *testing.T) {
	awaitColor(t, create(t, "new"))
}

func TestManyWidgetsAreRepainted(t *testing.T) {
	var all []*widgets.Widget
	for number := range 200 {
		all = append(all, create(t, fmt.Sprint("many-", number)))
	}
	for _, widget := range all {
		awaitColor(t, widget)
		change := client.MergeFrom(widget.DeepCopyObject().(client.Object))
		widget.Spec.Color = "green"
		must(t, live.Patch(t.Context(), widget, change))
	}
	for _, widget := range all {
		awaitColor(t, widget)
	}
}

func TestADeletedConfigMapComesBack(t *testing.T) {
	widget := create(t, "robbed")
	must(t, live.Delete(t.Context(), awaitColor(t, widget)))
	awaitColor(t, widget)
}

func create(t *testing.T, name string) *widgets.Widget {
	t.Helper()
	widget := &widgets.Widget{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name}}
	widget.Spec.Color = "red"
	must(t, live.Create(t.Context(), widget))
	t.Cleanup(func() { must(t, live.Delete(context.Background(), widget)) })
	return widget
}

// awaitColor returns the widget's ConfigMap once it has the widget's color.
func awaitColor(t *testing.T, widget *widgets.Widget) *corev1.ConfigMap {
	t.Helper()
	found := &corev1.ConfigMap{}
	hasColor := func(ctx context.Context) (bool, error) {
		err := live.Get(ctx, client.ObjectKeyFromObject(widget), found)
		return err == nil && found.Data["color"] == widget.Spec.Color, client.IgnoreNotFound(err)
	}
	must(t, wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, time.Minute, true, hasColor))
	return found
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
