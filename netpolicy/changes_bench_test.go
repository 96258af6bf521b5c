//go:build linux

package netpolicy

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// BenchmarkKernelPolicyChange adds one policy and removes it again, each time up to the kernel commit. The cost should
// not depend on the number of other policies.
func BenchmarkKernelPolicyChange(b *testing.B) {
	for _, size := range []int{1_000, 10_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			w, o := bigWorld(b, size, size)
			tracker, commit := enforceWorld(b, w, o)

			extra := bigPolicy(b, 7)
			extra.Name = "extra"
			extra.Ingress[0].Ports = []Port{{Port: 9000}}

			for b.Loop() {
				must(b, tracker.SetPolicy(extra))
				commit()

				must(b, tracker.DeletePolicy(extra.Key()))
				commit()
			}
		})
	}
}

// BenchmarkKernelNamespaceChange changes the labels of a namespace with 1,000 pods, up to the kernel commit. A policy
// allows those pods only after every second change.
func BenchmarkKernelNamespaceChange(b *testing.B) {
	crowd := func(access string) clusterparts.Namespace {
		return clusterparts.Namespace{Name: "crowd", Labels: clusterparts.Labels{"access": access}}
	}
	versions := []clusterparts.Namespace{crowd("granted"), crowd("revoked")}

	for _, size := range []int{1_000, 10_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			w, o := bigWorld(b, size, size)
			w.Namespaces = append(w.Namespaces, versions[1])
			for i := range 1_000 {
				pod := bigPod(size + i)
				pod.Namespace = "crowd"
				w.Pods = append(w.Pods, pod)
			}

			allow := bigPolicy(b, 0)
			allow.Name = "from-crowd"
			allow.Ingress = []Rule{{Peers: []Peer{{Namespaces: mustSelector(b, "access=granted")}}}}
			o.Policies = append(o.Policies, allow)

			tracker, commit := enforceWorld(b, w, o)
			for i := 0; b.Loop(); i++ {
				must(b, tracker.SetNamespace(versions[i%2]))
				commit()
			}
		})
	}
}

// enforceWorld loads a tracker and enforces its policies on a router. commit brings later changes to the kernel.
func enforceWorld(b *testing.B, w World, o Objects) (tracker *Tracker, commit func()) {
	b.Helper()
	tracker = newTracker(b, TrackerConfig{})
	for _, n := range w.Namespaces {
		must(b, tracker.SetNamespace(n))
	}
	for _, p := range o.Policies {
		must(b, tracker.SetPolicy(p))
	}
	for _, p := range w.Pods {
		must(b, tracker.SetPod(p))
	}
	must(b, tracker.Sync(1))

	enforcer := openEnforcer(b, Config{NetNS: newSite(b).router.Path(), OnClose: Remove, VerifyEvery: -1})
	commit = func() { must(b, enforcer.Apply(b.Context(), tracker.Policies())) }
	commit()

	return tracker, commit
}
