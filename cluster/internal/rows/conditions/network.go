package conditions

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const networkInterval = 2 * time.Second

// Network is what [Set.WatchNetwork] asks about a node's network. All functions are required.
type Network struct {
	// Unserved returns, by a service's key, why the node's proxy does not serve the service.
	Unserved func() map[string]string
	// Unreachable returns the nodes whose pods this node cannot reach.
	Unreachable func() []string
	// PartWarnings returns the warnings of the proxy and the policy enforcer about the machine, one on each line.
	PartWarnings func() string
	// PodNetworkWarnings returns the warnings of the pod network about the machine, one on each line.
	PodNetworkWarnings func() string
	// HasPodLinks is set if the pod network has network interfaces of its own.
	HasPodLinks bool
}

// WatchNetwork reports what keeps traffic from services and pods, until ctx ends.
func (s *Set) WatchNetwork(ctx context.Context, n Network) {
	for {
		s.Report(ServicesUnserved, summarizeUnserved(n.Unserved()))
		s.Report(HostMisconfigured, n.describeHost())
		s.Report(PodsUnreachable, describeUnreachable(n.Unreachable()))

		if !retry.Sleep(ctx, networkInterval) {
			return
		}
	}
}

func summarizeUnserved(reasons map[string]string) string {
	if len(reasons) == 0 {
		return ""
	}

	first := slices.Min(slices.Collect(maps.Keys(reasons)))
	if len(reasons) > 1 {
		return fmt.Sprintf("%s and others: %s", first, reasons[first])
	}

	return first + ": " + reasons[first]
}

func describeUnreachable(nodes []string) string {
	if len(nodes) == 0 {
		return ""
	}
	return "the network does not carry its packets to the prefixes of " + strings.Join(nodes, ", ")
}

func (n Network) describeHost() string {
	lines := splitLines(n.PartWarnings())

	// The parts name each forward chain that drops. The pod network knows its interfaces, and so whether the chain
	// accepts them.
	if n.HasPodLinks {
		lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, "forward chain: ") })
	}

	lines = append(lines, splitLines(n.PodNetworkWarnings())...)
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "; ")
}

// splitLines leaves out empty lines.
func splitLines(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}
