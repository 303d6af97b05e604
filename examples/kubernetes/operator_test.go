package widgets

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"rusd/rusdtest"
)

// The keys of the objects in the namespace "default" begin with these.
const (
	widgets    = "/registry/example.com/widgets/default/"
	configMaps = "/registry/configmaps/default/"
)

func TestEachTestBeginsWithoutTheObjectsOfTheLastOne(t *testing.T) {
	for _, color := range []string{"red", "green"} {
		t.Run(color, func(t *testing.T) {
			use(t)
			startOperator(t)
			must(t, live.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "shop"}}))
			awaitRollout(t, create(t, "a", color), color, 1)
		})
	}
}

func TestAnUpdateThatTimesOutButIsAppliedCountsOnce(t *testing.T) {
	etcd := use(t)
	startOperator(t)
	// The first write creates the widget. The second is the operator's update of its status.
	etcd.Fail("write", "request timed out", rusdtest.Key(widgets+"a"), rusdtest.Skip(1), rusdtest.Applied())
	widget := create(t, "a", "red")
	awaitRollout(t, widget, "red", 1)
	must(t, paint(t, widget, "green"))
	awaitRollout(t, widget, "green", 2)
}

func TestAStaleCacheDoesNotLeaveTheOldColor(t *testing.T) {
	etcd := use(t)
	startOperator(t)
	held := etcd.HoldEvents(rusdtest.Prefix(configMaps))
	widget := create(t, "a", "red")
	awaitRollout(t, widget, "red", 1)
	held.Wait() // The ConfigMap exists, but no cache has it.
	must(t, paint(t, widget, "green"))
	awaitRollout(t, widget, "green", 2)
}

func TestTheOperatorWorksWithCachesThatLag(t *testing.T) {
	etcd := use(t)
	startOperator(t)
	etcd.LagEvents(200*time.Millisecond, rusdtest.Prefix(widgets))
	widget := create(t, "a", "red")
	awaitRollout(t, widget, "red", 1)
	must(t, paint(t, widget, "green"))
	awaitRollout(t, widget, "green", 2)
}

func TestARetryFromAStaleCacheCountsOnce(t *testing.T) {
	etcd := use(t)
	startOperator(t)
	// The update of the status is applied, but the operator retries before its cache shows that.
	etcd.LagEvents(200*time.Millisecond, rusdtest.Prefix(widgets))
	etcd.Fail("write", "request timed out", rusdtest.Key(widgets+"a"), rusdtest.Skip(1), rusdtest.Applied())
	widget := create(t, "a", "red")
	awaitRollout(t, widget, "red", 1)
	must(t, paint(t, widget, "green"))
	awaitRollout(t, widget, "green", 2)
}

func TestTheOperatorCatchesUpAfter410Gone(t *testing.T) {
	etcd := use(t)
	startOperator(t)
	widget := create(t, "a", "red")
	awaitRollout(t, widget, "red", 1)
	old := widget.ResourceVersion

	held := etcd.HoldEvents(rusdtest.Prefix(widgets))
	must(t, paint(t, widget, "green")) // No watcher ever gets this event.
	held.Wait()
	etcd.BreakWatches(rusdtest.Compacted, rusdtest.Prefix(widgets))
	held.Release()

	awaitRollout(t, widget, "green", 2)
	if err := watchFrom(t, old); !errors.IsResourceExpired(err) {
		t.Fatal("want 410 Gone, got: ", err)
	}
}

// watchFrom watches the widgets from this version, and returns the watch's initial error, or nil.
func watchFrom(t *testing.T, version string) error {
	from := &client.ListOptions{Raw: &metav1.ListOptions{ResourceVersion: version}}
	watcher, err := live.Watch(t.Context(), &WidgetList{}, from)
	if err != nil {
		return err
	}
	defer watcher.Stop()
	if event := <-watcher.ResultChan(); event.Type == watch.Error {
		return errors.FromObject(event.Object)
	}
	return nil
}
