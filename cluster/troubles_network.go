package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
)

var (
	servicesUnserved  = trouble{name: state.ServicesUnserved}
	podsUnreachable   = trouble{name: state.PodsUnreachable}
	hostMisconfigured = trouble{name: state.HostMisconfigured}
)

// watchNetwork reports what keeps traffic from services and pods, until ctx ends.
func (w *wiring) watchNetwork(ctx context.Context) error {
	const interval = 2 * time.Second
	for {
		w.reportTrouble(servicesUnserved, summarizeUnserved(w.unservedServices()))
		w.reportTrouble(hostMisconfigured, w.describeHostProblems())

		reason := ""
		if nodes := w.network.Unreachable(); len(nodes) > 0 {
			reason = "the network does not carry its packets to the prefixes of " + strings.Join(nodes, ", ")
		}

		w.reportTrouble(podsUnreachable, reason)
		if !retry.Sleep(ctx, interval) {
			return nil
		}
	}
}

// unservedServices returns, by key, why this node's proxy does not serve a service.
func (w *wiring) unservedServices() map[string]string {
	if w.Proxy == nil {
		return nil
	}
	return w.network.ExplainUnserved(w.ctx, w.Proxy.Problems())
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

func (w *wiring) describeHostProblems() string {
	var parts string
	if w.Proxy != nil {
		parts = w.Proxy.Stats().HostWarnings
	}
	if w.Enforcer != nil {
		parts += "\n" + w.Enforcer.Stats().HostWarnings
	}

	split := func(text string) []string { return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' }) }
	// The parts name each forward chain that drops. The pod network knows its interfaces, and so whether the chain
	// accepts them.
	lines := slices.DeleteFunc(split(parts), func(line string) bool {
		return w.cfg.PodNetwork.Mode == Namespaces && strings.HasPrefix(line, "forward chain: ")
	})

	lines = append(lines, split(w.network.HostWarnings())...)
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "; ")
}
