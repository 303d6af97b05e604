// An ordinary envtest suite, which knows nothing of rusd and runs on any etcd.

package pods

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
	if err := AddOperator(runner); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	stopped := make(chan error)
	go func() { stopped <- runner.Start(ctx) }()
	m.Run()
	stop()
	return <-stopped
}

func TestAWidgetGetsItsPods(t *testing.T) {
	widget := &widgets.Widget{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "shop"}}
	must(t, live.Create(t.Context(), widget))
	isHandled := func(ctx context.Context) (bool, error) {
		err := live.Get(ctx, client.ObjectKeyFromObject(widget), widget)
		return widget.Status.ObservedGeneration == widget.Generation, err
	}
	must(t, wait.PollUntilContextTimeout(t.Context(), 50*time.Millisecond, time.Minute, true, isHandled))
	pods := &corev1.PodList{}
	must(t, live.List(t.Context(), pods, labelsOf(widget)))
	if len(pods.Items) < replicas {
		t.Fatalf("only %d of %d Pods", len(pods.Items), replicas)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
