package workload

import (
	"bytes"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/scheduler"
)

// Decoding the placement takes a third of the reading of a small pod. A manifest is often read twice, and a program's
// pods often differ in their commands and variables alone. So the last placement is remembered.
var lastPlacement atomic.Pointer[decodedPlacement]

// decodedPlacement is not modified.
type decodedPlacement struct {
	data []byte
	pod  scheduler.Pod
}

const maxRememberedPlacement = 8 << 10

// decodePlacement is the UnmarshalJSON of into. It takes data over. The caller owns the result.
func decodePlacement(data []byte, into *scheduler.Pod) error {
	if last := lastPlacement.Load(); last != nil && bytes.Equal(last.data, data) {
		*into = copyPlainPlacement(&last.pod)
		return nil
	}

	if err := into.UnmarshalJSON(data); err != nil {
		return err
	}

	if len(data) <= maxRememberedPlacement && isPlainPlacement(into) {
		lastPlacement.Store(&decodedPlacement{data, copyPlainPlacement(into)})
	}

	return nil
}

// isPlainPlacement reports whether a pod has nothing nested, which copyPlainPlacement would not copy.
func isPlainPlacement(p *scheduler.Pod) bool {
	affinities := len(p.NodeAffinity) + len(p.PodAffinity) + len(p.PodAntiAffinity)
	preferences := len(p.PreferNodes) + len(p.PreferPods)
	return affinities+preferences+len(p.Spread)+len(p.Tolerations) == 0
}

func copyPlainPlacement(p *scheduler.Pod) scheduler.Pod {
	own := *p
	own.Labels = maps.Clone(p.Labels)
	own.Requests = maps.Clone(p.Requests)
	own.NodeSelector = maps.Clone(p.NodeSelector)

	own.Gates = slices.Clone(p.Gates)
	own.HostPorts = slices.Clone(p.HostPorts)
	own.Claims = slices.Clone(p.Claims)
	own.Unread = slices.Clone(p.Unread)
	return own
}
