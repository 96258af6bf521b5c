package dispatcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// findPlacement returns workload.ErrMoved unless the placement is this worker's. Its number names its node, so a write
// that is conditional on that needs no further check.
func (s *session) findPlacement(ctx context.Context, q workerapi.Placement) (*workload.Pod, error) {
	if _, err := s.feed.Await(ctx); err != nil { // before that, the worker may know more than the index
		return nil, err
	}

	x, err := s.index.Await(ctx)
	if err != nil {
		return nil, err
	}

	if p := x.Pod(q.Pod); p != nil && p.Status.Node == s.worker && p.Status.Placement == q.Status.Placement {
		return p, nil
	}

	return nil, workload.ErrMoved
}

// writePlacement takes a placement that has ended for one that needs no write. The revision lets the worker hear of
// that.
func (s *session) writePlacement(
	ctx context.Context, q workerapi.Placement, write func(*workload.Pod) (raftstore.Revision, error),
) (rev raftstore.Revision, _ error) {
	p, err := s.findPlacement(ctx, q)
	if err == nil {
		s.recentPods.add(p)
		rev, err = write(p)
	}
	if errors.Is(err, workload.ErrMoved) {
		rev, err = s.cfg.Store.Revision(), nil
	}
	return s.promiseRevision(rev, err)
}

func (s *session) reportPod(ctx context.Context, q workerapi.Placement) (raftstore.Revision, error) {
	return s.writePlacement(ctx, q, func(p *workload.Pod) (raftstore.Revision, error) {
		x, err := s.index.Await(ctx)
		if err == nil {
			err = checkPodStatus(p, &q.Status, s.describeOwnNode(x), s.cfg.Network.Mode)
		}
		if err == nil { // JSON may take six bytes for one
			err = s.budget.takeTokens(ctx, 6*countTextBytes(&q.Status)/bytesPerToken)
		}
		if err != nil {
			return 0, err
		}

		// The machine's row may lag behind its addresses, which is no reason to refuse the rest of the report.
		if len(q.Status.HostAddrs) > 0 && !hasOwnHostAddrs(p, &q.Status, s.describeOwnNode(x)) {
			q.Status.HostAddrs = p.Status.HostAddrs
		}

		return s.cfg.Tables.Pods.Report(ctx, p, func(stored *workload.PodStatus) {
			if stored.Phase != workload.Succeeded && stored.Phase != workload.Failed { // its Job may have counted it
				agent.CopyNodeFields(stored, q.Status)
			}
		})
	})
}

// describeOwnNode leaves out the addresses of servers that the worker does not come from. Its pods would lead to any
// port there.
func (s *session) describeOwnNode(x *feed.Index) state.NodeStatus {
	node, from := x.Node(s.worker).Status, s.from.Addr()
	if !from.IsLoopback() && !x.IsServerAddr(from) {
		node.Addrs = slices.DeleteFunc(slices.Clone(node.Addrs), x.IsServerAddr)
	}
	return node
}

const maxTextBytes = 8 << 10 // in a status, for the pod and for each container

func countTextBytes(s *workload.PodStatus) int {
	count := func(message string, exit *workload.Exit) int {
		exit = cmp.Or(exit, &workload.Exit{})
		return len(message) + len(exit.Message) + len(exit.Cause) + len(exit.Reason) + len(exit.TerminationMessage)
	}

	n := count(s.Cause+s.Message, s.Exit) + len(s.Reason) + len(s.ImageID) + len(strings.Join(s.Unenforced, `","`))
	for _, c := range slices.Concat(s.Containers, s.Debug) {
		n += len(c.Name) + len(c.Reason) + len(c.ImageID) + count(c.Cause+c.Message, c.Exit)
	}
	return n
}

// checkPodStatus refuses what no agent reports. Above all a pod cannot have another's address, by which it would get
// that one's place in policies.
func checkPodStatus(p *workload.Pod, s *workload.PodStatus, node state.NodeStatus, mode state.NetworkMode) error {
	errs := validation.FieldErrors{Object: "PodStatus of " + p.Key()}
	isForeign := func(addr netip.Addr) bool {
		if mode == state.SharedAddress || mode == state.Namespaces && p.HostNetwork {
			return !slices.Contains(node.Addrs, addr)
		}
		return !slices.ContainsFunc(node.Prefixes, func(own netip.Prefix) bool { return own.Contains(addr) })
	}

	// The machine may have come back with other addresses.
	n := len(s.Addrs)
	if !slices.Equal(s.Addrs, p.Status.Addrs) &&
		(n > 2 || n == 2 && s.Addrs[0].Is4() == s.Addrs[1].Is4() || slices.ContainsFunc(s.Addrs, isForeign)) {
		errs.Add("Addrs", "must be the node's, and at most one per family")
	}
	if !slices.Contains([]workload.Phase{
		workload.Pending, workload.Starting, workload.Running, workload.Succeeded, workload.Failed,
	}, s.Phase) {
		errs.Add("Phase", "is unknown")
	}
	if s.Outcome != "" && (s.Outcome != workload.Succeeded && s.Outcome != workload.Failed || s.Exit == nil) {
		errs.Add("Outcome", "must be a final phase, with an Exit")
	}

	if len(s.Ports) > len(p.Ports) || len(s.Containers) > 1+len(p.Init)+len(p.Containers) ||
		len(s.Debug) > len(p.Debug) {
		errs.Add("Ports", "and Containers must be those of the pod")
	}
	if min(s.Restarts, s.Evictions) < 0 || max(s.Restarts-p.Status.Restarts, s.Evictions-p.Status.Evictions) > 1<<24 {
		// The next node goes on counting.
		errs.Add("Restarts", "and Evictions must be counts")
	}

	if len(s.Unfit) > agent.MaxUnfit || slices.ContainsFunc(s.Unfit, func(name string) bool {
		return name != p.Status.Node && !slices.Contains(p.Status.Unfit, name)
	}) {
		errs.Add("Unfit", "can gain only the node's own name")
	}
	if countTextBytes(s) > maxTextBytes*(1+len(s.Containers)+len(s.Debug)) {
		errs.Add("Message", "and the other texts are too long")
	}

	if s.Ready && !node.State.HasLease() {
		errs.Add("Ready", "needs a node that has its lease")
	}

	return errs.Err()
}

// hasOwnHostAddrs is false for a status that would send the pod's clients to another machine.
func hasOwnHostAddrs(p *workload.Pod, s *workload.PodStatus, node state.NodeStatus) bool {
	if len(s.HostAddrs) != len(p.HostPorts) {
		return false
	}

	for i, at := range s.HostAddrs {
		isOwn := slices.Contains(node.Addrs, at.Addr()) || slices.Contains(s.Addrs, at.Addr())
		if at.IsValid() && !isOwn && at.Addr() != p.HostPorts[i].IP.Unmap() {
			return false
		}
	}

	return true
}

func (s *session) releasePod(ctx context.Context, q workerapi.Placement) (raftstore.Revision, error) {
	return s.writePlacement(ctx, q, func(p *workload.Pod) (raftstore.Revision, error) {
		return s.cfg.Tables.Pods.Release(ctx, p, events.Shorten(q.Text))
	})
}

func (s *session) evictPod(ctx context.Context, q workerapi.Placement) (raftstore.Revision, error) {
	return s.writePlacement(ctx, q, func(p *workload.Pod) (raftstore.Revision, error) {
		rev, err := s.cfg.Tables.Pods.Evict(ctx, q.Pod, events.Shorten(q.Text), raftstore.If(p.PlacementFence()))
		if errors.Is(err, raftstore.ErrConflict) {
			err = workload.ErrMoved
		}
		return rev, err
	})
}

func (s *session) explainWait(ctx context.Context, q workerapi.Placement) (raftstore.Revision, error) {
	return s.writePlacement(ctx, q, func(p *workload.Pod) (raftstore.Revision, error) {
		return s.cfg.Tables.Pods.Report(ctx, p, func(stored *workload.PodStatus) {
			if stored.Phase != workload.Succeeded && stored.Phase != workload.Failed {
				stored.Ready, stored.Cause, stored.Message = false, cause.Waiting, events.Shorten(q.Text)
			}
		})
	})
}

func (s *session) reportPodMetric(ctx context.Context, q workerapi.Placement) (none workerapi.None, _ error) {
	p, err := s.findPlacement(ctx, q)
	if err == nil {
		err = s.checkMetricName(ctx, p, q.Text)
	}
	if err == nil {
		err = s.cfg.Tables.Pods.ReportMetric(ctx, *p, q.Text, q.Value)
	}
	return none, err
}

const maxMetrics = 64 // of a set; each is a key in the store for each pod

func (s *session) checkMetricName(ctx context.Context, p *workload.Pod, metric string) error {
	prefix := schema.Readings + p.Owner + "|"
	next := raftstore.Range{From: prefix, To: prefix + "\xff", Limit: 1, KeysOnly: true}
	for range maxMetrics {
		known := metric
		for kv, err := range s.cfg.Store.Range(ctx, next, raftstore.Local()) {
			if err != nil {
				return err
			}
			known, _, _ = strings.Cut(kv.Key[len(prefix):], "|")
		}

		next.From = prefix + known + "|\xff"
		if known == metric {
			return nil
		}
	}

	return &clusterparts.FieldError{
		Object: "Reading of " + p.Owner,
		Path:   "metric",
		Reason: fmt.Sprintf("is new, and the set has %d already", maxMetrics),
	}
}
