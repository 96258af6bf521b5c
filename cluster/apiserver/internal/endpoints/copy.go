package endpoints

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// After a round of writes the copier rests, and the longer the more it has written. That bounds its share of a rollout.
const (
	minRest         = 250 * time.Millisecond
	restPerEndpoint = 500 * time.Microsecond
	maxRest         = 10 * time.Second

	slicesPerWrite = 16
)

// Config is what [Config.Copy] needs.
type Config struct {
	Store    *raftstore.Store
	Services clusterparts.Watch[clusterparts.Service] // with their slices
	// Written is the prefix of the rows of the Endpoints that clients write.
	Written string
}

// source is what a sliceRow is made from. A slice is immutable, so its address stands for its content.
type source struct {
	slice     *clusterparts.EndpointSlice
	service   types.UID
	secondary bool
}

type copier struct {
	Config
	decodePod func([]byte) (*workload.Pod, error)
	copied    map[string]map[string]source // by service, and by the key of the row
	wake      chan struct{}

	mu     sync.Mutex
	due    map[string]*clusterparts.Service // nil if it is gone
	synced bool
}

// Copy keeps the rows equal to the slices of the services, until ctx ends or it fails.
func (cfg Config) Copy(ctx context.Context) error {
	c := &copier{
		Config: cfg,
		copied: map[string]map[string]source{},
		due:    map[string]*clusterparts.Service{},
		wake:   make(chan struct{}, 1),
	}

	c.decodePod = workload.NewPodDecoder()
	for kv, err := range c.Store.Range(ctx, raftstore.Range{Prefix: slicePrefix, KeysOnly: true}) {
		if err != nil {
			return err
		}
		key := serviceOf(kv.Key)
		if c.copied[key] == nil {
			c.copied[key], c.due[key] = map[string]source{}, nil
		}
		c.copied[key][kv.Key] = source{}
	}

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.followServices(ctx) })
	g.Go(func() error { return c.copyRounds(ctx) })
	return g.Wait()
}

func (c *copier) followServices(ctx context.Context) error {
	for ev, err := range c.Services(ctx) {
		if err != nil || ev.Op == clusterparts.Reset {
			return cmp.Or(err, clusterparts.ErrWatchEnded)
		}

		c.mu.Lock()
		switch ev.Op {
		case clusterparts.Put:
			c.due[ev.Key] = new(ev.Value)
		case clusterparts.Delete:
			c.due[ev.Key] = nil
		case clusterparts.Synced:
			c.synced = true
		}

		if c.synced && len(c.due) > 0 {
			chans.Signal(c.wake)
		}
		c.mu.Unlock()
	}

	return clusterparts.ErrWatchEnded
}

func (c *copier) copyRounds(ctx context.Context) error {
	for {
		select {
		case <-c.wake:
		case <-ctx.Done():
			return ctx.Err()
		}

		c.mu.Lock()
		due := c.due
		c.due = map[string]*clusterparts.Service{}
		c.mu.Unlock()

		var changed []string
		for key, s := range due {
			changed = append(changed, c.planService(ctx, key, s)...)
		}

		rest := minRest
		for keys := range slices.Chunk(changed, slicesPerWrite) {
			rows := map[string]*sliceRow{}
			for _, key := range keys {
				rows[key] = c.newRow(ctx, c.copied[serviceOf(key)][key])
				if rows[key] != nil {
					rest += time.Duration(len(rows[key].Endpoints)) * restPerEndpoint
				}
			}

			_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error { c.putRows(tx, rows); return nil })
			if err != nil {
				return err
			}
		}

		retry.Sleep(ctx, min(rest, maxRest))
	}
}

// planService updates copied, and returns the keys that differ. Those that go come last, so that the service is never
// without slices.
func (c *copier) planService(ctx context.Context, key string, s *clusterparts.Service) (changed []string) {
	had := c.copied[key]
	wanted := map[string]source{}
	if row, err := c.Store.Get(ctx, schema.Services+key, raftstore.Local()); err == nil && s != nil {
		uid := kube.UID(row.Key, row.Create, "")
		for _, slice := range s.Slices {
			if slice.ManagedBy != service.ManagedBy && slice.ManagedBy != schema.ResolverSlices {
				continue
			}
			at := sliceKey(kube.Name{Namespace: slice.Namespace, Name: slice.Name})
			wanted[at] = source{slice, uid, len(s.Families) > 1 && slice.IPv6 != (s.Families[0] == clusterparts.IPv6)}
			if wanted[at] != had[at] {
				changed = append(changed, at)
			}
		}
	}

	for at := range had {
		if wanted[at].slice == nil {
			changed = append(changed, at)
		}
	}

	c.copied[key] = wanted
	if len(wanted) == 0 {
		delete(c.copied, key)
	}

	return changed
}

// newRow returns nil for a slice that is gone. It reads the pods outside the transaction, which their changes would
// make fail.
func (c *copier) newRow(ctx context.Context, from source) *sliceRow {
	s := from.slice
	if s == nil {
		return nil
	}

	row := &sliceRow{Service: from.service, Labels: s.Labels, IPv6: s.IPv6, Secondary: from.secondary}
	for _, p := range s.Ports {
		row.Ports = append(row.Ports, corev1.EndpointPort{
			Name:        p.Name,
			Port:        int32(p.Port),
			Protocol:    corev1.Protocol(p.Protocol),
			AppProtocol: unlessEmpty(p.AppProtocol),
		})
	}

	for _, e := range s.Endpoints {
		var uid types.UID
		stored, _ := c.Store.Get(ctx, schema.Pods+s.Namespace+"/"+e.Pod, raftstore.Local()) // it may be gone by now
		if pod, err := c.decodePod(stored.Value); err == nil {
			uid = types.UID(pod.UID())
		}
		if s.ManagedBy == schema.ResolverSlices {
			e.Node = "" // each node answers for itself
		}

		row.Endpoints = append(row.Endpoints, endpoint{
			e.Addr.String(), e.Pod, uid, e.Hostname, e.Node, e.Zone, e.Ready, e.Serving, e.Terminating, e.ForNodes,
			e.ForZones,
		})
	}

	slices.SortFunc(row.Endpoints, func(a, b endpoint) int { return strings.Compare(a.Pod, b.Pod) })
	return row
}

func (c *copier) putRows(tx *raftstore.Tx, rows map[string]*sliceRow) {
	for key, row := range rows {
		of := serviceOf(key)
		head, missing := tx.Get(headPrefix + of)
		if row == nil {
			tx.Delete(key)
		} else if !putSlice(tx, key, row) && missing == nil {
			continue
		}

		if c.copied[of] != nil {
			id := identityOf(head)
			id.Changed = time.Now().UTC()
			tx.Put(headPrefix+of, kube.Encode(id))
			continue
		}

		tx.Delete(headPrefix + of)
		if side, err := tx.Get(storage.SidePrefix + c.Written + of); err == nil {
			// The Endpoints that come to light need a new version.
			tx.Put(side.Key, side.Value)
		}
	}
}

func putSlice(tx *raftstore.Tx, key string, row *sliceRow) (changed bool) {
	old, _ := tx.Get(key)
	row.identity = identityOf(old)
	if bytes.Equal(kube.Encode(row), old.Value) {
		return false
	}

	row.Changed = time.Now().UTC()
	tx.Put(key, kube.Encode(row))
	return true
}

// identityOf returns a new one if there is no row.
func identityOf(row raftstore.KV) (id identity) {
	if json.Unmarshal(row.Value, &id) != nil {
		id.Created = metav1.Now()
	}
	return id
}
