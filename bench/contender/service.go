package contender

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
)

// Parameters of the services in the data plane and tracker workloads.
const (
	ServicePort      = 80
	ServiceEndpoints = 3
	ServiceTarget    = 8080
)

// ServiceVIP is the address of the i-th service.
func ServiceVIP(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 96 + byte(i>>16), byte(i >> 8), byte(i)})
}

// ServiceEndpoint is the address of a service's n-th endpoint, in its generation: each replacement is a new address.
func ServiceEndpoint(service, n, generation int) netip.Addr {
	i := service*ServiceEndpoints + n
	return netip.AddrFrom4([4]byte{byte(11 + generation), byte(i >> 16), byte(i >> 8), byte(i)})
}

// ManyChanges is how often 1,000 services are changed at once; the median counts.
const ManyChanges = 5

// DataPlane holds the results of one run of a data plane.
type DataPlane struct {
	FullMS   float64 `json:"full_ms"`   // programming all services into the kernel
	ChangeMS float64 `json:"change_ms"` // replacing one endpoint of one service: p50
	// Replacing one endpoint in each of 1,000 services at once: p50 of ManyChanges.
	ChangesMS float64 `json:"changes_ms"`
}

// Tracking holds the results of one run of an endpoint tracker.
type Tracking struct {
	ChangeUS float64 `json:"change_us"` // one pod's readiness changes: p50
	Writes   float64 `json:"writes"`    // slices written per change
	Bytes    float64 `json:"bytes"`     // sent to a watcher per change, as Kubernetes API protobuf
	HeapMB   float64 `json:"heap_mb"`   // live: pods, services, slices
}

// TrackedPod is the state of a pod after a change.
type TrackedPod struct {
	Number             int // its name and address
	Ready, Terminating bool
	Gone               bool
}

// TrackedPodAddr is the address of a pod.
func TrackedPodAddr(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(number >> 16), byte(number >> 8), byte(number)})
}

// TrackedNode is the name of a pod's node, one of 100.
func TrackedNode(number int) string { return fmt.Sprintf("node-%02d", number%100) }

// PodLife returns a random sequence of single-pod changes to a service, which starts with ready pods numbered from 0.
// Pods are created, become ready, fail, recover, terminate and are deleted. The service repeatedly grows to twice its
// size and shrinks to half.
func PodLife(seed uint64, pods, changes int) []TrackedPod {
	r := rand.New(rand.NewPCG(seed, 0))
	live, next, grows := make([]TrackedPod, pods), pods, true
	for i := range live {
		live[i] = TrackedPod{Number: i, Ready: true}
	}

	out := make([]TrackedPod, 0, changes)
	for range changes {
		if len(live) <= pods/2 || len(live) >= 2*pods {
			grows = len(live) <= pods/2
		}

		come := 1
		if grows {
			come = 4
		}

		i := r.IntN(len(live))
		p := &live[i]
		switch kind := r.IntN(10); {
		case kind < come:
			live, next = append(live, TrackedPod{Number: next}), next+1
			out = append(out, live[len(live)-1])
			continue
		case kind < 6 && p.Terminating:
			p.Gone = true
		case kind < 6:
			p.Terminating = true
		default:
			p.Ready = !p.Ready
		}

		out = append(out, *p)
		if p.Gone {
			live[i] = live[len(live)-1]
			live = live[:len(live)-1]
		}
	}

	return out
}
