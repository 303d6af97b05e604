package widgets

// The operator's tests rely on two things: a fault hits only its object, and a reset is fast.

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"rusd/rusdtest"
)

func TestAFaultHitsItsObjectAndNoOther(t *testing.T) {
	etcd := use(t)
	target, neighbour := create(t, "a", "red"), create(t, "ab", "red")
	for round := range 100 {
		color := fmt.Sprint("color ", round)
		etcd.Fail("write", "request timed out", rusdtest.Key(widgets+"a"), rusdtest.Applied())
		must(t, paint(t, neighbour, color))
		must(t, live.Create(t.Context(), &corev1.ConfigMap{ObjectMeta: named(fmt.Sprint("a", round))}))
		if err := paint(t, target, color); err == nil || !strings.Contains(err.Error(), "request timed out") {
			t.Fatalf("round %d: want a timeout, got: %v", round, err)
		}
		stored := &Widget{}
		must(t, live.Get(t.Context(), client.ObjectKeyFromObject(target), stored))
		if stored.Spec.Color != color {
			t.Fatalf("round %d: the update was not applied", round)
		}
	}
}

func BenchmarkResetOf1000Objects(b *testing.B) {
	etcd := use(b)
	saved := etcd.Checkpoint(rusdtest.Kubernetes())
	for range b.N {
		b.StopTimer()
		for number := range 1000 {
			must(b, live.Create(b.Context(), &corev1.ConfigMap{ObjectMeta: named(fmt.Sprint("map", number))}))
		}
		b.StartTimer()
		if changes := etcd.Restore(saved); changes < 1000 {
			b.Fatalf("only %d changes", changes)
		}
	}
	b.StopTimer()
}
