package widgets

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/config"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	runtimelog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"rusd/rusdtest"
)

// All tests share these. They are nil if there is no kube-apiserver.
var (
	shared    *rusdtest.Envtest
	apiServer *rest.Config
	live      client.WithWatch // has no cache
)

func TestMain(m *testing.M) {
	if err := runWithEnvtest(m); err != nil {
		log.Fatal(err)
	}
}

func runWithEnvtest(m *testing.M) (err error) {
	program := findAPIServer()
	if program == "" {
		m.Run()
		return nil
	}
	runtimelog.SetLogger(logr.Discard())
	AddToScheme(scheme.Scheme)
	if shared, err = rusdtest.ForEnvtest(); err != nil {
		return err
	}
	defer shared.Close()
	shared.Quiet = 0 // because each test stops its operator

	environment := &envtest.Environment{CRDDirectoryPaths: []string{"crd.yaml"}, ControlPlaneStartTimeout: 2 * time.Minute}
	environment.ControlPlane.GetAPIServer().Path = program
	defer environment.Stop()
	if apiServer, err = environment.Start(); err != nil {
		return fmt.Errorf("envtest did not start: %w", err)
	}
	if live, err = client.NewWithWatch(apiServer, client.Options{}); err != nil {
		return err
	}
	m.Run()
	return nil
}

// findAPIServer returns the path of kube-apiserver, or "".
func findAPIServer() string {
	names := []string{"kube-apiserver"}
	if folder := os.Getenv("KUBEBUILDER_ASSETS"); folder != "" {
		names = []string{filepath.Join(folder, "kube-apiserver"), "kube-apiserver"}
	}
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// use returns the etcd of the API server, which is reset when the test ends.
func use(t testing.TB) *rusdtest.Etcd {
	t.Helper()
	if shared == nil {
		t.Skip("kube-apiserver is neither in KUBEBUILDER_ASSETS nor on the path")
	}
	return shared.Use(t)
}

// startOperator runs the operator until the test ends, and returns when its cache is filled.
func startOperator(t *testing.T) {
	t.Helper()
	again := true
	runner, err := manager.New(apiServer, manager.Options{
		Metrics:    metrics.Options{BindAddress: "0"},
		Controller: config.Controller{SkipNameValidation: &again},
	})
	must(t, err)
	must(t, AddOperator(runner))
	stopped := make(chan error)
	go func() { stopped <- runner.Start(t.Context()) }()
	t.Cleanup(func() { must(t, <-stopped) })
	for _, kind := range []client.Object{&Widget{}, &corev1.ConfigMap{}} {
		_, err := runner.GetCache().GetInformer(t.Context(), kind)
		must(t, err)
	}
	runner.GetCache().WaitForCacheSync(t.Context())
}

func named(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: "default", Name: name}
}

func create(t testing.TB, name, color string) *Widget {
	t.Helper()
	widget := &Widget{ObjectMeta: named(name), Spec: WidgetSpec{Color: color}}
	must(t, live.Create(t.Context(), widget))
	return widget
}

func paint(t testing.TB, widget *Widget, color string) error {
	change := client.MergeFrom(widget.DeepCopyObject().(*Widget))
	widget.Spec.Color = color
	return live.Patch(t.Context(), widget, change)
}

// awaitRollout waits until the operator has handled the widget's spec, and checks the result.
func awaitRollout(t *testing.T, widget *Widget, color string, rollouts int) {
	t.Helper()
	name := client.ObjectKeyFromObject(widget)
	eventually(t, "the operator handles the widget", func() bool {
		return live.Get(t.Context(), name, widget) == nil && widget.Status.ObservedGeneration == widget.Generation
	})
	configMap := &corev1.ConfigMap{}
	must(t, live.Get(t.Context(), name, configMap))
	if got := configMap.Data["color"]; got != color || widget.Status.Rollouts != rollouts {
		t.Fatalf("%s after %d rollouts, want %s after %d", got, widget.Status.Rollouts, color, rollouts)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("waited in vain until ", what)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
