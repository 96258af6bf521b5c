//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// pretendedWorker has a real connection, share and lease. For each pod it makes the calls that an agent would, and
// keeps no goroutine and no file.
type pretendedWorker struct {
	*Workers
	uplink *uplink.Uplink
	share  feed.Share
}

func (w *Workers) openPretended(ctx context.Context, cfg cluster.Config) error {
	p := &pretendedWorker{Workers: w}
	if err := p.openUplink(cfg); err != nil {
		return fmt.Errorf("opening worker %s: %w", cfg.Name, err)
	}

	// The worker lives as long as the process.
	forever := context.Background()
	go func() { log.Fatal(p.uplink.Run(forever)) }()
	ready := p.startHeartbeat(forever, cfg)

	select {
	case <-ready:
		return nil
	case <-ctx.Done():
		return errors.New(cfg.Name + " is not ready: " + p.uplink.DescribeWait())
	}
}

func (p *pretendedWorker) openUplink(cfg cluster.Config) error {
	key, err := openWorkerKey(cfg)
	if err != nil {
		return err
	}

	network, err := cfg.PodNetwork.Complete()
	if err != nil {
		return err
	}

	journal, err := feed.OpenJournal("", &p.share, false)
	if err != nil {
		return err
	}

	agreed := schema.Agreed{
		Version:  schema.Version,
		Mode:     string(network.Mode),
		NodeBits: network.NodeBits,
		Services: network.Services,
	}

	p.uplink = uplink.New(uplink.Config{
		Hello:        workerapi.Hello{Name: cfg.Name, Failover: cfg.Failover, Settings: agreed, Pods: network.Pods},
		Join:         cfg.Join,
		Network:      cfg.Network,
		Credentials:  key,
		Share:        &p.share,
		Journal:      journal,
		WaitLocally:  p.share.WaitRevision,
		ServeRequest: func(context.Context, net.Conn) {},
		Logger:       cfg.Logger,
	})

	return nil
}

func openWorkerKey(cfg cluster.Config) (*credentials.Worker, error) {
	token, err := trust.ParseToken(cfg.Token)
	if err != nil {
		return nil, fmt.Errorf("its token %w", err)
	}

	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}

	return credentials.OpenWorker(credentials.Config{
		Dir:      cfg.Dir,
		Cluster:  "cluster",
		Node:     cfg.Name,
		Token:    &token,
		Patience: timing.For(cfg.Failover).Lease,
		Logger:   cfg.Logger,
	})
}

// startHeartbeat returns a channel that is closed when the worker is ready.
func (p *pretendedWorker) startHeartbeat(ctx context.Context, cfg cluster.Config) <-chan struct{} {
	timings := timing.For(cfg.Failover)
	addr := netip.MustParseAddr("127.0.0.1")
	attributes := state.NodeAttributes{Addrs: []netip.Addr{addr}, Labels: cfg.Labels, Resources: cfg.Resources}

	var following sync.Once
	ready := make(chan struct{})

	go heartbeat.New(heartbeat.Config{
		Registry:     p.uplink,
		Replica:      p.uplink,
		Addr:         netip.AddrPortFrom(addr, 0),
		RunsPods:     true,
		Timings:      timings,
		Renewals:     4,
		Attributes:   func() state.NodeAttributes { return attributes },
		BeforeJoin:   func(context.Context) error { return nil },
		WaitLocally:  p.uplink.WaitRevision,
		CaughtUp:     func(s heartbeat.Session) { following.Do(func() { go p.followPods(ctx, s.Prefixes[0]) }) },
		Ready:        sync.OnceFunc(func() { close(ready) }),
		LeaseChanged: func() {},
		Fatal:        func(err error) { log.Fatal(err) },
		Repeat: func(ctx context.Context, _ string, loop func(context.Context) error) {
			retry.Forever(ctx, timings.Lease, loop, func(err error) { log.Print(cfg.Name, ": ", err) })
		},
	}).Run(ctx)

	return ready
}

// pretendedRow is what a pretended worker reads of a pod.
type pretendedRow struct {
	Container  string
	Containers []struct{ Name string }
	Status     workload.PodStatus
}

func (r *pretendedRow) toPod() *workload.Pod {
	pod := &workload.Pod{Container: r.Container, Status: r.Status}
	for _, c := range r.Containers {
		pod.Containers = append(pod.Containers, workload.Container{Name: c.Name})
	}
	return pod
}

// describeRunningContainers returns nil for a pod with one container, as an agent does.
func describeRunningContainers(pod *workload.Pod) (all []workload.ContainerStatus) {
	if len(pod.Containers) == 0 {
		return nil
	}

	started := time.Now().UTC().Truncate(time.Second)
	for _, c := range pod.AllContainers() {
		all = append(all, workload.ContainerStatus{Name: c.Name, Running: true, Ready: true, Started: started})
	}

	return all
}

func (p *pretendedWorker) followPods(ctx context.Context, prefix netip.Prefix) {
	const pods = workload.Prefix + "pods/"
	var holders []string // of the addresses
	ready := map[string]bool{}
	for ev, err := range p.share.Watch(ctx, raftstore.Range{Prefix: pods}) {
		var row pretendedRow
		if err == nil && ev.Op == clusterparts.Put {
			err = json.Unmarshal(ev.Value.Value, &row)
		}

		switch i := slices.Index(holders, ev.Key); {
		case err != nil:
			log.Fatal(err)
		case ev.Op == clusterparts.Delete && i >= 0:
			holders[i] = ""
		case ev.Op == clusterparts.Put && (!row.Status.Ready || row.Status.Stop != ""):
			if i < 0 {
				i = slices.Index(holders, "")
				if i < 0 {
					i, holders = len(holders), append(holders, "")
				}
				holders[i] = ev.Key
				p.podStarts.Add(1)
			}

			pod, addr := row.toPod(), prefix.Addr().As4()
			addr[3] += byte(2 + i)

			pod.Namespace, pod.Name, _ = strings.Cut(ev.Key[len(pods):], "/")
			pod.Status.Addrs = []netip.Addr{netip.AddrFrom4(addr)}
			go func() {
				for err := p.advancePod(ctx, pod, ev.Revision); err != nil &&
					retry.Sleep(ctx, time.Second); err = p.advancePod(ctx, pod, ev.Revision) {
					log.Print(err)
				}
			}()
		}

		before := len(ready)
		delete(ready, ev.Key)
		if row.Status.Ready {
			ready[ev.Key] = true
		}

		p.running.Add(int64(len(ready) - before))
	}
}

// advancePod takes the one step that follows a version of a pod's row.
func (p *pretendedWorker) advancePod(ctx context.Context, pod *workload.Pod, rev raftstore.Revision) error {
	next := workload.PodStatus{Placement: pod.Status.Placement, Addrs: pod.Status.Addrs, Phase: workload.Starting}
	if stops := pod.Status.Stop != ""; stops || pod.Status.Phase != workload.Pending {
		if err := p.uplink.Settle(ctx, feed.Change{Revision: rev, Pod: pod.Key(), Stops: stops}); err != nil {
			return err
		}
		if stops {
			_, err := p.uplink.Release(ctx, pod, "")
			return err
		}
		next.Phase, next.Ready, next.ReadySince = workload.Running, true, time.Now().UTC()
		next.Containers = describeRunningContainers(pod)
	}

	return p.uplink.Report(ctx, pod, func(s *workload.PodStatus) {
		next.Resize, next.Pause = s.Resize, s.Pause // the uplink reads their reports, which stay empty
		*s = next
	})
}
