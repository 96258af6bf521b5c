//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Server has the calls of a child that is a server. It is also the client and the observer, so their work counts
// against it.
type Server struct {
	settings Settings
	node     *cluster.Node
	env      atomic.Pointer[workload.Env] // while it leads

	mu      sync.Mutex
	workers map[string]workerRecord
}

// workerRecord is what a server has seen of a worker's row.
type workerRecord struct {
	isUp               bool
	session            uint64
	lastDown, lastLost raftstore.Revision
}

// Open returns the node's address.
func (s *Server) Open(o Opening, addr *string) (err error) {
	cfg := o.nodeConfig()
	cfg.Token, cfg.BootstrapExpect = cluster.NewCluster, o.Servers
	cfg.Tune = func(p *cluster.Parts) {
		p.Proxy, p.Pressure = nil, nil // the proxy would take a socket for each service
		// As Kubernetes does, so that each worker gets its share.
		p.Scheduler.Scheduler.Objective = scheduler.LeastAllocated
	}

	cfg.Controllers = []workload.Controller{workload.ControllerFunc(func(ctx context.Context, env *workload.Env) error {
		s.env.Store(env)
		<-ctx.Done()
		s.env.Store(nil)
		return nil
	})}

	s.settings, s.workers = o.Settings, map[string]workerRecord{}
	s.node, err = cluster.Open(cfg)
	if err != nil {
		return err
	}

	go s.followWorkers()
	*addr = s.node.Addr().String()
	return nil
}

// WaitReady is that of the node.
func (s *Server) WaitReady(None, *None) error {
	ctx, cancel := s.settings.bePatient()
	defer cancel()
	return s.node.WaitReady(ctx)
}

func (s Settings) bePatient() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), s.Patience)
}

func (s *Server) followWorkers() {
	for ev, err := range s.node.Nodes.Watch(context.Background()) {
		if err != nil {
			log.Fatal(errors.Join(err, s.node.Err()))
		}

		if status := ev.Value.Status; ev.Op == clusterparts.Put && status.Worker {
			s.noteWorker(ev.Key, &status, ev.Revision)
		}
	}
}

func (s *Server) noteWorker(name string, status *state.NodeStatus, rev raftstore.Revision) {
	s.mu.Lock()
	defer s.mu.Unlock()

	w := s.workers[name]
	w.isUp, w.session = status.State == state.Up, status.Session
	if !status.State.HasLease() {
		w.lastDown = rev
	}
	if status.State == state.Lost {
		w.lastLost = rev
	}
	s.workers[name] = w
}

// CountRegistrations returns those of all workers since the cluster began.
func (s *Server) CountRegistrations(_ None, n *float64) error { //nolint:unparam // net/rpc needs the error
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.workers {
		*n += float64(w.session)
	}
	return nil
}

// CreateToken returns a token for any name.
func (s *Server) CreateToken(role state.Role, token *string) (err error) {
	ctx, cancel := s.settings.bePatient()
	defer cancel()
	*token, err = s.node.Credentials.CreateToken(ctx, cluster.TokenOptions{Role: role})
	return err
}

// Status is what a server can tell at once.
type Status struct {
	Leads    bool // the controllers
	Store    raftstore.Stats
	Up       int
	WereDown []string
	WereLost []string
}

// Status lists the workers that have counted as down, and as lost, after a revision.
func (s *Server) Status(after raftstore.Revision, status *Status) error {
	*status = Status{Leads: s.env.Load() != nil, Store: s.node.Store.Stats()}
	s.mu.Lock()
	defer s.mu.Unlock()

	for name, w := range s.workers {
		if w.isUp {
			status.Up++
		}
		if w.lastDown > after {
			status.WereDown = append(status.WereDown, name)
		}
		if w.lastLost > after {
			status.WereLost = append(status.WereLost, name)
		}
	}

	return nil
}

// CountLeases returns how many name this server.
func (s *Server) CountLeases(_ None, n *float64) error {
	for kv, err := range s.node.Store.Range(context.Background(), raftstore.Range{Prefix: schema.Leases},
		raftstore.Local()) {
		if err != nil {
			return err
		} else if string(kv.Value) == s.node.Name() {
			*n++
		}
	}
	return nil
}

// Census counts the pods' rows.
type Census struct{ Pods, Ready, Moved int }

// CountPods is for the leader. A pod has moved unless it has a placement from before the revision.
func (s *Server) CountPods(after raftstore.Revision, c *Census) error {
	env := s.env.Load()
	if env == nil {
		return errors.New("it does not lead")
	}

	for ev, err := range env.PodCache.Watch(context.Background()) { // All would unpack them all at once
		if ev.Op != clusterparts.Put {
			return err
		}

		status := &ev.Value.Status
		c.Pods++
		if status.Ready {
			c.Ready++
		}
		if status.Node == "" || status.Placement > after {
			c.Moved++
		}
	}

	return nil
}

// HandOverStore makes another server the leader of the store.
func (s *Server) HandOverStore(to string, _ *None) error {
	ctx, cancel := s.settings.bePatient()
	defer cancel()
	return s.node.Store.TransferLeadership(ctx, to)
}

const setsPerNamespace = 5

// Sets is a range of numbered sets, each with its service.
type Sets struct {
	From, To int
	Churn    bool // they have namespaces of their own, and stay off the workers that are measured
	Delete   bool
}

// WriteSets puts or deletes them.
func (s *Server) WriteSets(sets Sets, _ *None) error {
	ctx, cancel := s.settings.bePatient()
	defer cancel()

	var g errgroup.Group
	g.SetLimit(32)
	for i := sets.From; i < sets.To; i++ {
		g.Go(func() error {
			err := s.writeSet(ctx, sets, i)
			for errors.Is(err, raftstore.ErrUnknownOutcome) && retry.Sleep(ctx, time.Second) {
				err = s.writeSet(ctx, sets, i)
			}
			return err
		})
	}

	return g.Wait()
}

func (s *Server) writeSet(ctx context.Context, sets Sets, i int) error {
	pod, err := s.settings.newPod(fmt.Sprint("app", i))
	if err != nil {
		return err
	}

	key := fmt.Sprintf("team%d/app%d", i/setsPerNamespace, i)
	if sets.Churn {
		key, pod.NodeSelector = "churn-"+key, clusterparts.Labels{labelKind: plain}
	}

	if sets.Delete {
		_, err1 := s.node.Sets.Delete(ctx, key)
		_, err2 := s.node.Services.Delete(ctx, key)
		return errors.Join(err1, err2)
	}

	_, err1 := s.node.Services.Put(ctx, key, clusterparts.Service{
		Selector: pod.Labels,
		Ports:    []clusterparts.ServicePort{{Port: 8080}},
	})
	_, err2 := s.node.Sets.Put(ctx, key, workload.Set{Replicas: s.settings.Replicas, Pod: pod})
	return errors.Join(err1, err2)
}

// TimeStart is for the leader. It starts a pod on a plain worker, in a service that the named worker follows, and
// deletes it again. It returns the time from Put to ready.
func (s *Server) TimeStart(follower string, took *time.Duration) error {
	env := s.env.Load()
	if env == nil {
		return errors.New("it does not lead")
	}

	theirs := env.PodCache.By(workload.ByNode, follower)
	if len(theirs) == 0 {
		return fmt.Errorf("%s has no pod", follower)
	}

	ctx, cancel := s.settings.bePatient()
	defer cancel()

	began, pod := time.Now(), minimalPod(theirs[0].Value.Labels["app"])
	key := fmt.Sprint(theirs[0].Value.Namespace, "/timed-", began.UnixNano())

	pod.NodeSelector = clusterparts.Labels{labelKind: plain}
	if _, err := s.node.Pods.Put(ctx, key, pod); err != nil {
		return err
	}

	for retry.Sleep(ctx, time.Millisecond) {
		if row, ok := env.PodCache.Get(key); ok && row.Value.Status.Ready {
			break
		}
	}

	*took = time.Since(began)
	_, err := s.node.Pods.Delete(ctx, key)
	return err
}
