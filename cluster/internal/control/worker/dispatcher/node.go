package dispatcher

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *session) registerNode(ctx context.Context, r heartbeat.Registration) (began heartbeat.Session, err error) {
	if !r.KnowsKeepFiles {
		return began, schema.TooOldError("the worker " + s.worker)
	}

	r.Attributes, err = s.vetAttributes(ctx, r.Attributes)
	if err != nil {
		return began, err
	}

	if err := heartbeat.CheckInitialTaints(r.InitialTaints); err != nil {
		return began, err
	}
	if _, err := (state.PodNetwork{Mode: s.cfg.Network.Mode, VXLAN: r.VXLAN}).Complete(); err != nil {
		return began, err
	}

	// Two machines that connect at once both pass their Hello. The next Hello tells this one why it is refused.
	if err := s.checkNoOtherHolder(ctx, s.worker, s.process, s.from.Addr()); err != nil {
		s.link.End(err)
		return began, workerapi.ErrUnavailable
	}

	r.Addr = netip.AddrPortFrom(r.Attributes.Addrs[0], 0)
	began, err = s.row.Register(ctx, r)
	_, err = s.promiseRevision(began.Revision, err)
	return began, err
}

// checkRelease ends a session that an old release has begun, since a worker keeps its session while the servers are
// replaced. The worker then registers again, which decides whether it may stay.
func (s *session) checkRelease(ctx context.Context) error {
	if s.isSupported.Load() {
		return nil
	}

	row, err := s.cfg.Tables.Nodes.Get(ctx, s.worker, raftstore.Local())
	if err != nil {
		return err
	}
	if status := &row.Value.Status; status.KeepFilesSession != status.Session {
		return raftstore.ErrNoLease
	}

	s.isSupported.Store(true)
	return nil
}

func (s *session) renewLease(ctx context.Context, lease raftstore.LeaseID) (time.Duration, error) {
	if err := s.checkKey(ctx); err != nil { // a revocation that comes back after a restore leaves its row as it is
		return 0, err
	}

	// The replica has all that was before the Hello.
	kv, err := s.cfg.Store.Get(ctx, schema.Leases+s.worker, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) || err == nil && kv.Lease != lease {
		return 0, raftstore.ErrNoLease
	}
	if err := s.checkRelease(ctx); err != nil {
		return 0, err
	}

	tick := s.row.Timings.Heartbeat / 10 // the renewals of one tick share a round of the store's
	retry.Sleep(ctx, tick-time.Since(s.opened)%tick)
	renewed, err := s.cfg.Store.KeepAlive(ctx, kv.Lease)
	s.dismissIfUnserved()

	isOverdue := time.Since(s.began) > s.cfg.Timings.Failover // or barriers would wait for its former server for ever
	if err == nil && len(kv.Value) > 0 && string(kv.Value) != s.cfg.Server && (s.hasCaughtUp.Load() || isOverdue) {
		s.signLeaseSoon()
	}

	return renewed.Left, err
}

// dismissIfUnserved sends the worker away if this server has long done nothing for it but renew its lease, and another
// one can do more. Otherwise the worker would lose its lease as well.
func (s *session) dismissIfUnserved() {
	if age := time.Since(s.began); s.index.Get() != nil && s.cfg.IsUp() {
		s.servedFor.Store(int64(age))
	} else if age-time.Duration(s.servedFor.Load()) > s.cfg.Timings.Failover && s.isOtherServerUp() {
		s.link.End(errNotUp)
	}
}

func (d *Dispatcher) isOtherServerUp() bool {
	x := d.index.Get()
	return x == nil || x.IsOtherServerUp() // without an index the server can feed no worker
}

func (s *session) setNodeUp(ctx context.Context, q workerapi.Session) (raftstore.Revision, error) {
	return s.promiseRevision(s.row.SetUp(ctx, q.Number))
}

func (s *session) setNodeAttributes(ctx context.Context, q workerapi.Session) (none workerapi.None, _ error) {
	a, err := s.vetAttributes(ctx, q.Attributes)
	if err != nil {
		return none, err
	}
	return none, s.row.SetAttributes(ctx, q.Number, func() state.NodeAttributes { return a })
}

func (s *session) setNodeAway(ctx context.Context, q workerapi.Session) (raftstore.LeaseInfo, error) {
	if err := s.rowWrites.takeTokens(ctx, 1); err != nil {
		return raftstore.LeaseInfo{}, err
	}
	return s.row.SetAway(ctx, q.Number)
}

func (s *session) removeNode(ctx context.Context, q workerapi.Session) (none workerapi.None, _ error) {
	return none, s.row.Remove(ctx, q.Number)
}

// vetAttributes returns what the worker's row is to say. A protected label is left out with a warning, and not refused:
// a new rule would otherwise stop the workers that it is about.
func (s *session) vetAttributes(ctx context.Context, a state.NodeAttributes) (state.NodeAttributes, error) {
	invalid := workerapi.CheckAttributes(a)
	limitErr := s.rowWrites.takeTokens(ctx, 1) // invalid attributes count against the limit too
	if err := cmp.Or(invalid, limitErr); err != nil {
		return a, err
	}

	errs := validation.FieldErrors{Object: "cluster.Config"}
	if !s.noteResources(a.Resources) {
		errs.Addf("Resources", "must have at most %d names, with those that the worker has had before", maxResources)
	}

	for _, addr := range a.Addrs {
		if slices.ContainsFunc(slices.Concat(s.cfg.Network.Pods, s.cfg.Network.Services), func(p netip.Prefix) bool {
			return p.Contains(addr)
		}) {
			errs.Addf("Advertise", "is %v; must not be among the addresses of pods and services", addr)
		} else if from := s.from.Addr().WithZone(""); addr.IsLoopback() && !from.IsLoopback() ||
			addr.IsLinkLocalUnicast() && addr != from {
			// And they would send its pods' requests there.
			errs.Addf("Advertise", "is %v, which means something else on other machines", addr)
		}
	}

	var refused []string
	for _, key := range slices.Sorted(maps.Keys(a.Labels)) {
		if s.isProtected(key) {
			refused = append(refused, key)
			delete(a.Labels, key)
		}
	}

	if len(refused) > 0 {
		warnings := map[string]string{}
		maps.Copy(warnings, a.Warnings)
		a.Warnings = warnings
		warnings[state.LabelsRefused] = events.Shorten("only an operator or a token can give it " +
			strings.Join(refused, ", "))
	}

	return a, errs.Err()
}

// describingLabels are those of Kubernetes' own that a kubelet may give itself.
var describingLabels = []string{
	clusterparts.LabelHostname, "kubernetes.io/os", "kubernetes.io/arch", clusterparts.LabelZone,
	"topology.kubernetes.io/region",
	"beta.kubernetes.io/os", "beta.kubernetes.io/arch", "beta.kubernetes.io/instance-type",
	"failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region",
}

func (d *Dispatcher) isProtected(key string) bool {
	domain, _, _ := strings.Cut(key, "/")
	isUnder := func(domains ...string) bool {
		return slices.ContainsFunc(domains, func(parent string) bool {
			return strings.HasSuffix("."+domain, "."+parent)
		})
	}

	describes := slices.Contains(describingLabels, key) || isUnder("node.kubernetes.io", "kubelet.kubernetes.io") ||
		strings.HasPrefix(key, workload.LabelCSIDriver)
	return isUnder("kubernetes.io", "k8s.io", "clusterparts.github.io") && !describes ||
		slices.ContainsFunc(d.cfg.ProtectedLabels, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}
