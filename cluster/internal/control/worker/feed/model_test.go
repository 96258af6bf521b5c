package feed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// world is a store with random rows, two servers, and workers that go from one to the other.
type world struct {
	*testing.T
	*rand.Rand
	ctx     context.Context
	mode    state.NetworkMode
	store   *raftstore.Store
	tables  state.Tables
	indexes [2]*Index
}

type testWorker struct {
	name     string
	interest Interest
	path     string
	share    *Share
	journal  *Journal
	feed     *Feed
}

var (
	nodeNames  = []string{"w0", "w1", "w2", "w3"}
	namespaces = []string{"a", "b", "c"}
	names      = []string{"x", "y", "z"}
)

func pick[T any](w *world, from ...T) T { return from[w.IntN(len(from))] }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (w *world) randomLabels() clusterparts.Labels {
	return clusterparts.Labels{"app": pick(w, names...)}
}

func (w *world) randomSelector() *clusterparts.Selector {
	return must(
		clusterparts.ParseSelector(pick(w, "app=x", "app=y", "app!=z", "", clusterparts.LabelNamespaceName+"=a")),
	)
}

func (w *world) changePod() {
	i := w.IntN(15)
	key := fmt.Sprintf("%s/p%d", namespaces[i%3], i)
	row, _ := w.tables.Pods.Get(w.ctx, key)

	p := row.Value
	p.Namespace, p.Name, _ = strings.Cut(key, "/")
	switch {
	case p.Labels == nil || w.IntN(5) == 0:
		p.Labels = w.randomLabels()
		p.Status.Node = pick(w, append(nodeNames, "")...)
		p.Env = map[string]string{"PRIVATE": "yes"}
		p.Ports = []clusterparts.PodPort{{Name: "http", Port: pick[uint16](w, 80, 81)}}
	case w.IntN(4) == 0:
		p.Labels = w.randomLabels()
	case w.IntN(2) == 0:
		p.Claims = pick(w, nil, []string{pick(w, names...)})
		p.Init = []workload.Container{{EnvFrom: []workload.EnvSource{{Secret: pick(w, names...)}}}}
		p.Volumes = []workload.Volume{{Files: []workload.FileSource{{ConfigMap: pick(w, names...)}}}}
	}

	p.Status.Addrs, p.Status.Ready, p.Status.Restarts = nil, w.IntN(2) == 0, w.IntN(9)
	p.Status.Phase = pick(w, workload.Running, workload.Running, workload.Running, workload.Failed)
	if p.Status.Node != "" && w.IntN(5) > 0 {
		p.Status.Addrs = []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})}
	}

	w.putOrDelete(schema.Pods+key, p)
}

func (w *world) changeRow() {
	ns, name, node := pick(w, namespaces...), pick(w, names...), pick(w, nodeNames...)
	key := ns + "/" + name
	switch w.IntN(20) {
	case 0, 1:
		w.putOrDelete(schema.Services+key, clusterparts.Service{
			Namespace: ns,
			Name:      name,
			Selector:  w.randomLabels(),
			Ports:     []clusterparts.ServicePort{{Port: 80}},
		})
	case 2:
		rule := netpolicy.Rule{
			Peers: []netpolicy.Peer{{Namespaces: pick(w, nil, w.randomSelector()), Pods: w.randomSelector()}},
		}
		egress := pick(w, nil, nil, []netpolicy.Rule{rule}, []netpolicy.Rule{{Ports: []netpolicy.Port{{Name: "http"}}}})
		w.putOrDelete(schema.Policies+ns+"/x", netpolicy.NetworkPolicy{
			Namespace:   ns,
			Name:        "x",
			PodSelector: w.randomSelector(),
			Ingress:     []netpolicy.Rule{rule},
			Egress:      egress,
		})
	case 3:
		peers := []netpolicy.ClusterPeer{
			{Namespaces: w.randomSelector(), Pods: w.randomSelector()},
			{Namespaces: w.randomSelector()},
		}
		rules := []netpolicy.ClusterRule{{Action: pick(w, netpolicy.Accept, netpolicy.Deny), Peers: peers[:1]}}
		w.putOrDelete(schema.ClusterPolicies+"x", netpolicy.ClusterPolicy{
			Name:    "x",
			Tier:    netpolicy.Admin,
			Subject: peers[1],
			Ingress: rules,
		})
	case 4:
		w.putOrDelete(schema.Namespaces+ns, clusterparts.Namespace{Name: ns, Labels: w.randomLabels()})
	case 5:
		gateway := pick(w, nil, &state.GatewayPod{Namespace: ns})
		w.putOrDelete(schema.Nodes+node, state.NodeInfo{
			Name:   node,
			Labels: w.randomLabels(),
			Status: state.NodeStatus{Worker: true, Message: "PRIVATE", Gateway: gateway},
		})
	case 6:
		w.putOrDelete(schema.ConfigMaps+key, w.randomLabels())
	case 7:
		must(w.tables.Secrets.Put(w.ctx, key, state.Secret{Data: map[string][]byte{"k": {byte(w.IntN(9))}}}))
	case 8:
		w.putOrDelete(schema.Claims+key, workload.Claim{
			Status: pick(w, workload.ClaimStatus{Node: node}, workload.ClaimStatus{Volume: name}),
		})
	case 9:
		secrets := map[string]string{"node-stage": key, "provisioner": "a/x"}
		w.putOrDelete(schema.Volumes+name, workload.PersistentVolume{Node: pick(w, "", node), Secrets: secrets})
	case 10:
		must(w.store.Put(w.ctx, schema.Leases+node, []byte(pick(w, "", "0", "1"))))
	case 11:
		w.putOrDelete(schema.Services+schema.DNSService, clusterparts.Service{
			Namespace:   schema.SystemNamespace,
			Name:        schema.DNSServiceName,
			Selector:    pick(w, nil, nil, w.randomLabels()),
			Annotations: map[string]string{schema.AnnotationResolver: pick(w, "true", "")},
			Ports:       []clusterparts.ServicePort{{Port: 53}},
		})
	default:
		w.changePod()
	}
}

func (w *world) putOrDelete(key string, row any) {
	if w.IntN(5) == 0 {
		must(w.store.Delete(w.ctx, key))
	} else {
		must(w.store.Put(w.ctx, key, must(json.Marshal(row))))
	}
}

// startIndex returns one that runs until stop is called.
func (w *world) startIndex(server string, pods *table.Cache[*workload.Pod]) (_ *Index, stop func()) {
	ctx, stop := context.WithCancel(w.ctx)
	loaded := make(chan *Index)
	go Follow(ctx, Config{Server: server, Mode: w.mode, Store: w.store, Pods: pods, Secrets: w.tables.Secrets},
		func(x *Index) { loaded <- x })
	return <-loaded, stop
}

// reconnect may also restart the worker from its disk, with the end of its journal lost.
func (w *world) reconnect(n *testWorker) {
	if n.feed != nil {
		n.feed.Close()
	}

	if n.share == nil || w.IntN(3) == 0 {
		if info, err := os.Stat(n.path); err == nil && w.IntN(2) == 0 {
			os.Truncate(n.path, w.Int64N(info.Size()+1))
		}
		n.share = new(Share)
		n.journal = must(OpenJournal(n.path, n.share, false))
		n.interest = Interest{w.IntN(4) > 0, w.IntN(4) > 0, pick(w, nil, nil, []string{"a"}, []string{AllNamespaces})}
	}

	n.feed = pick(w, w.indexes[:]...).Subscribe(n.name, n.interest, n.share.Digest())
}

// receive takes the update that is due, if any, through its encoding.
func (w *world) receive(f *Feed) (u Update, ok bool) {
	must(0, f.index.WaitRevision(w.ctx, w.store.Revision()))
	ctx, cancel := context.WithTimeout(w.ctx, time.Millisecond)
	defer cancel()
	u, err := f.Next(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return u, false
	}
	u, _, err = ReadUpdate(bytes.NewReader(new(must(u, err)).Encode()))
	return must(u, err), true
}

// After any history of changes, moves, lost updates and restarts, a share is what a new server makes of the store. And
// that is all that its node needs, and nothing private of others.
func TestAShareEqualsWhatAServerComputes(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(60, 20)) {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			w := &world{
				T:     t,
				Rand:  rand.New(rand.NewPCG(seed, 0)),
				ctx:   t.Context(),
				store: raftstoretest.New(t, 1).Any(),
			}

			w.mode = []state.NetworkMode{state.Namespaces, state.Loopback}[seed%2]
			w.tables = state.NewTables(state.Config{Store: w.store, SecretKey: make([]byte, 32)})
			pods := must(w.tables.Pods.OpenCache(w.ctx))
			defer pods.Close()

			w.indexes[0], _ = w.startIndex("0", pods)
			w.indexes[1], _ = w.startIndex("1", pods)
			var workers []*testWorker
			for _, name := range nodeNames {
				workers = append(workers, &testWorker{name: name, path: filepath.Join(dir, name)})
				w.reconnect(workers[len(workers)-1])
			}

			for step := 0; step < 150 && !t.Failed(); step++ {
				for range 1 + w.IntN(6) {
					w.changeRow()
				}

				n := pick(w, workers...)
				if w.IntN(8) == 0 {
					w.receive(n.feed) // and lost
					w.reconnect(n)
				}

				if u, ok := w.receive(n.feed); ok {
					n.journal.Apply(u)
				}

				fresh, stop := w.startIndex("new", pods)
				w.expectShare(n, fresh)
				stop()
			}

			w.expectNothingLeft(workers)
		})
	}
}

func (w *world) expectShare(n *testWorker, fresh *Index) {
	var want Share
	u, _ := w.receive(fresh.Subscribe(n.name, n.interest, Digest{}))
	want.Apply(u)
	if !reflect.DeepEqual(want.Whole().Rows, n.share.Whole().Rows) {
		w.Fatalf("%s has\n%s\nwant\n%s", n.name, must(json.Marshal(n.share.Whole())), must(json.Marshal(want.Whole())))
	}

	own := w.listOwnKeys(n.name)
	for kv := range w.store.Range(w.ctx, raftstore.Range{}) {
		has, err := n.share.Get(w.ctx, kv.Key)
		table, _ := splitKey(kv.Key)
		isPrivate := table == schema.Configuration || table == schema.Claims || table == schema.Volumes ||
			bytes.Contains(has.Value, []byte("PRIVATE"))
		if own[kv.Key] && (has.Mod != kv.Mod || string(has.Value) == lockedSecret) ||
			!own[kv.Key] && err == nil && isPrivate {
			w.Errorf("%s has %q of %s; it is its own: %v", n.name, has.Value, kv.Key, own[kv.Key])
		}
	}

	w.expectEndpoints(n)
	if n.interest.Policies {
		w.expectVerdicts(n)
	}
}

type rowSource interface {
	Range(context.Context, raftstore.Range, ...raftstore.ReadOption) iter.Seq2[raftstore.KV, error]
}

func readAll[T any](w *world, from rowSource, prefix string) map[string]T {
	rows := map[string]T{}
	for kv, err := range from.Range(w.ctx, raftstore.Range{Prefix: prefix}) {
		var row T
		must(0, json.Unmarshal(must(kv, err).Value, &row))
		rows[kv.Key] = row
	}
	return rows
}

func (w *world) listOwnKeys(node string) map[string]bool {
	own := map[string]bool{schema.Nodes + node: true}
	for key, p := range readAll[workload.Pod](w, w.store, schema.Pods) {
		own[key] = p.Status.Node == node
		if own[key] && !p.Finished() && p.Init != nil {
			own[schema.Secrets+p.Namespace+"/"+p.Init[0].EnvFrom[0].Secret] = true
			own[schema.ConfigMaps+p.Namespace+"/"+p.Volumes[0].Files[0].ConfigMap] = true
			own[schema.Claims+p.Namespace+"/"+strings.Join(p.Claims, "")] = true
		}
	}

	for key, c := range readAll[workload.Claim](w, w.store, schema.Claims) {
		if own[key] || c.Status.Node == node {
			own[key], own[schema.Volumes+c.Status.Volume] = true, true
		}
	}

	for key, v := range readAll[workload.PersistentVolume](w, w.store, schema.Volumes) {
		if own[key] || v.Node == node {
			own[key], own[schema.Secrets+v.Secrets["node-stage"]] = true, true
		}
	}

	return own
}

func (w *world) expectEndpoints(n *testWorker) {
	all, held := readAll[workload.Pod](w, w.store, schema.Pods), readAll[workload.Pod](w, n.share, schema.Pods)
	scope := slices.Clone(n.interest.Namespaces)
	for _, p := range all {
		if n.interest.Services && p.Status.Node == n.name && !p.Finished() {
			scope = append(scope, p.Namespace)
		}
	}

	for key, s := range readAll[clusterparts.Service](w, w.store, schema.Services) {
		isInScope := slices.Contains(scope, s.Namespace) || slices.Contains(scope, AllNamespaces)
		isDNS := schema.LeadsToResolver(&s) || s.Key() == schema.DNSService && len(s.Selector) > 0
		isInScope = isInScope || isDNS && len(scope) > len(n.interest.Namespaces)
		if _, err := n.share.Get(w.ctx, key); isInScope != (err == nil) {
			w.Errorf("%s, with the scope %v, has %s: %v", n.name, scope, key, err)
		}

		for key, p := range all {
			isEndpoint := isInScope && p.Namespace == s.Namespace && maps.Equal(p.Labels, s.Selector) &&
				p.Status.Addrs != nil && !p.Finished()
			if isEndpoint && !reflect.DeepEqual(held[key].ForNetwork(), p.ForNetwork()) {
				w.Errorf("%s has %+v, want %+v", n.name, held[key].ForNetwork(), p.ForNetwork())
			}
		}
	}
}

func (w *world) loadPolicies(from rowSource) *netpolicy.Policies {
	t := must(netpolicy.NewTracker(netpolicy.TrackerConfig{}))
	for _, name := range namespaces {
		must(0, t.SetNamespace(clusterparts.Namespace{
			Name:   name,
			Labels: readAll[clusterparts.Namespace](w, from, schema.Namespaces)[schema.Namespaces+name].Labels,
		}))
	}

	for _, p := range readAll[workload.Pod](w, from, schema.Pods) {
		must(0, t.SetPod(p.ForNetwork()))
	}

	for _, p := range readAll[netpolicy.NetworkPolicy](w, from, schema.Policies) {
		must(0, t.SetPolicy(p))
	}

	for _, p := range readAll[netpolicy.ClusterPolicy](w, from, schema.ClusterPolicies) {
		must(0, t.SetClusterPolicy(p))
	}

	must(0, t.Sync(1))
	return t.Policies()
}

// expectVerdicts has package netpolicy decide with the share and with the whole store, for the ends that the worker
// guards.
func (w *world) expectVerdicts(n *testWorker) {
	whole := w.loadPolicies(w.store)
	part := w.loadPolicies(n.share)
	pods := readAll[workload.Pod](w, w.store, schema.Pods)
	maps.DeleteFunc(pods, func(_ string, p workload.Pod) bool { return p.Status.Addrs == nil || p.Finished() })

	nodes := readAll[state.NodeInfo](w, w.store, schema.Nodes)
	checksBothEnds := w.mode == state.Loopback || nodes[schema.Nodes+n.name].Status.Gateway != nil

	for _, from := range pods {
		for _, to := range pods {
			flow := netpolicy.Flow{
				Src: netip.AddrPortFrom(from.Status.Addrs[0], 0),
				Dst: netip.AddrPortFrom(to.Status.Addrs[0], 80),
			}

			want, got := whole.Allowed(flow), part.Allowed(flow)
			if from.Status.Node == n.name && got.Egress.Why != want.Egress.Why ||
				to.Status.Node == n.name && got.Ingress.Why != want.Ingress.Why ||
				checksBothEnds && got.Allow != want.Allow {
				w.Errorf("%s decides for %s to %s: %v, want %v", n.name, from.Key(), to.Key(), got, want)
			}
		}
	}
}

func (w *world) expectNothingLeft(workers []*testWorker) {
	for _, n := range workers {
		n.feed.Close()
	}

	_, rev, err := w.store.DeleteRange(w.ctx, raftstore.Range{Prefix: workload.Prefix})
	for _, x := range w.indexes {
		must(0, x.WaitRevision(w.ctx, must(rev, err)))
		x.mu.Lock()
		for field, v := range reflect.ValueOf(x).Elem().Fields() {
			if v.Kind() == reflect.Map && v.Len() > 0 {
				w.Errorf("the index of an empty store has %d %s", v.Len(), field.Name)
			}
		}
		x.mu.Unlock()
	}
}
