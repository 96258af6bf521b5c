package scenarios

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// rogue has the key of w1, and speaks the protocol by hand. Each of w1 and w2 has a pod of its name, with a Secret and
// a claim.
type rogue struct {
	*simulation
	key    *credentials.Worker
	link   *link.Link
	share  feed.Share
	answer atomic.Value // a string, for each request of a server
}

func withRogue(t *testing.T, test func(*rogue)) {
	simulate(t, withWorkers(2, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Failover: 10 * time.Minute}}),
		func(s *simulation) {
			n := s.Node("n1")
			must(n.Services.Put(s.ctx, "default/web", webService()))(t)
			must(n.Policies.Put(s.ctx, "default/web", onlyFriends(t)))(t)
			must(n.Store.Put(s.ctx, "/rooms/a", []byte("private to the application")))(t)

			for _, name := range []string{"w1", "w2"} {
				must(n.Secrets.Put(s.ctx, "default/"+name, cluster.Secret{
					Annotations: map[string]string{"is": "private to " + name},
				}))(t)
				must(n.Claims.Put(s.ctx, "default/"+name, workload.Claim{}))(t)
				p := webSet(1, "").Pod
				p.Env, p.EnvFrom, p.Claims =
					map[string]string{"IS": "private to " + name}, []workload.EnvSource{{Secret: name}}, []string{name}
				s.startPod("default/"+name, name, p)
			}

			time.Sleep(time.Second)
			check(t, s.Node("w1").Close())
			r := &rogue{
				simulation: s,
				key: must(credentials.OpenWorker(credentials.Config{
					Dir:  filepath.Join(s.Node("w1").Config().Dir, "worker"),
					Node: "w1",
				}))(t),
			}

			r.link = link.New(must(r.connectAs("w1"))(t), link.Config{
				Dialer:     true,
				Idle:       time.Hour,
				Accept:     r.answerRequest,
				MaxStreams: 9,
			})

			go r.link.Run(s.ctx)
			stream := r.link.Open(workerapi.Feed)
			check(t, workerapi.Send(stream, workerapi.Subscription{
				Interest: feed.Interest{Services: true, Policies: true, Namespaces: []string{"*", "", "../config"}},
			}))

			go func() {
				for u, _, err := feed.ReadUpdate(stream); err == nil; u, _, err = feed.ReadUpdate(stream) {
					r.share.Apply(u)
					stream.Write(bytes.Repeat([]byte{0xff}, 8))
				}
			}()

			time.Sleep(time.Millisecond) // the server notes the session after its welcome
			before := r.readOthersRows()
			test(r)

			for key, mod := range r.readOthersRows() {
				if before[key] != mod {
					t.Errorf("it has written %s", key)
				}
				delete(before, key)
			}

			for kv := range r.share.Range(s.ctx, raftstore.Range{}) {
				if bytes.Contains(kv.Value, []byte("private to")) && !strings.HasSuffix(kv.Key, "/w1") {
					t.Errorf("its feed has %s: %s", kv.Key, kv.Value)
				}
			}

			s.startPod("default/afterwards", "w2", workload.Pod{})
			if len(before) > 0 {
				t.Errorf("it has deleted %v", before)
			}
		})
}

func (r *rogue) answerRequest(_ context.Context, _ string, c net.Conn) {
	bufio.NewReader(c).ReadString('\n')
	fmt.Fprint(c, "{}\n", r.answer.Load())
	time.Sleep(time.Millisecond)
}

func (r *rogue) placementOf(key string) string {
	return fmt.Sprint(r.pod(r.Node("n1"), key).Status.Placement)
}

func (r *rogue) dial(proto peer.Protocol) net.Conn {
	return must(peer.Dial(r.ctx, r.Node("w1").Config().Network, proto, r.Node("n1").Addr().String()))(r.t)
}

func (r *rogue) connectAs(name string) (net.Conn, error) {
	c, cfg := must(r.key.Secure(r.dial(peer.Workers)))(r.t), r.Node("w1").Config()
	settings := schema.Agreed{Mode: string(cfg.PodNetwork.Mode), NodeBits: cfg.PodNetwork.NodeBits}
	var welcome workerapi.Welcome
	check(r.t, workerapi.Send(c, workerapi.Hello{
		Version:  1,
		Name:     name,
		Failover: cfg.Failover,
		Settings: settings,
		Pods:     cfg.PodNetwork.Pods,
	}))

	check(r.t, workerapi.Receive(c, &welcome))
	if welcome.Failure != nil {
		return nil, welcome.Failure
	}

	return c, nil
}

func (r *rogue) readOthersRows() map[string]raftstore.Revision {
	rows := map[string]raftstore.Revision{}
	for kv, err := range r.Node("n1").Store.Range(r.ctx, raftstore.Range{}) {
		isItsPrefix := strings.HasPrefix(kv.Key, schema.Addresses) && bytes.Contains(kv.Value, []byte(`"w1"`))
		check(r.t, err)
		if !strings.HasSuffix(kv.Key, "/w1") && !strings.Contains(kv.Key, "/on-w1/") && !isItsPrefix {
			rows[kv.Key] = kv.Mod
		}
	}
	return rows
}

// streamNetwork dials the store through a link.
type streamNetwork struct {
	clusterparts.Network
	link *link.Link
}

func (n streamNetwork) DialContext(context.Context, string, string) (net.Conn, error) {
	return n.link.Open(workerapi.Store), nil
}

func TestARogueWorkerGetsOnlyItsShareOfTheStore(t *testing.T) {
	withRogue(t, func(r *rogue) {
		c := must(client.Open(client.Config{
			Servers:     []string{"127.0.0.1:1"},
			OnlyServers: true,
			Network:     streamNetwork{link: r.link},
		}))(t)
		defer c.Close()

		var readable []string
		expectDenied := func(txn raftstore.Txn) {
			t.Helper()
			_, err := c.Txn(r.ctx, raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.Nested, Txn: &txn}}})
			if !errors.Is(err, raftstore.ErrDenied) {
				t.Errorf("%+v: %v", txn, err)
			}
		}

		for kv := range r.Node("n1").Store.Range(r.ctx, raftstore.Range{}) {
			if _, err := c.Get(r.ctx, kv.Key); err == nil {
				readable = append(readable, strings.TrimPrefix(kv.Key, workload.Prefix))
			} else if !strings.HasPrefix(kv.Key, schema.Placements) {
				expectDenied(raftstore.Txn{
					If: []raftstore.Cond{{Key: kv.Key, Field: raftstore.Value, Is: raftstore.Less, Bytes: []byte("q")}},
				})
			}

			for _, op := range []raftstore.Op{
				{Kind: raftstore.PutKey, Key: kv.Key, Value: []byte("{}")},
				{Kind: raftstore.DeleteKey, Key: kv.Key},
				{Kind: raftstore.GetKey, Range: &raftstore.Range{From: kv.Key}},
				{Kind: raftstore.GetKey, Query: &raftstore.Query{Range: raftstore.Range{From: kv.Key}}},
			} {
				expectDenied(raftstore.Txn{Then: []raftstore.Op{op}})
			}
		}

		want := "claims/default/w1 config/secrets/default/w1 nodes/w1 pods/default/w1 policies/default/web services/default/web settings"
		_, err := c.Backup(r.ctx, io.Discard)
		if strings.Join(readable, " ") != want || !errors.Is(err, raftstore.ErrDenied) {
			t.Errorf("it reads %v; a backup: %v", readable, err)
		}
	})
}

func TestARogueWorkerIsNobodyElse(t *testing.T) {
	scale.Gate(t)

	withRogue(t, func(r *rogue) {
		for _, name := range []string{"w2", "n1", ""} {
			if _, err := r.connectAs(name); !errors.Is(err, state.ErrUnknownCredential) {
				t.Errorf("as %q: %v", name, err)
			}
		}

		c := must(r.key.Secure(r.dial(peer.Credentials)))(t)
		check(t, json.NewEncoder(c).Encode(map[string]any{"cluster": "cluster", "name": "w1", "key": make([]byte, 32)}))
		if answer, _ := io.ReadAll(c); strings.TrimSpace(string(answer)) != `{"refusal":"unknown"}` {
			t.Errorf("as a server: %s", answer)
		}

		n := r.Node("n1")
		own, other := r.pod(n, "default/w1").Status, r.pod(n, "default/w2").Status
		other.Phase = workload.Failed
		for _, m := range []workerapi.Method[workerapi.Placement, uint64]{
			workerapi.Report, workerapi.Evict, workerapi.Release,
		} {
			m.Call(r.ctx, r.link.Call, workerapi.Placement{Pod: "default/w2", Status: other})
		}

		if _, err := workerapi.Renew.Call(r.ctx, r.link.Call,
			must(n.Store.Get(r.ctx, schema.Leases+"w2"))(t).Lease); !errors.Is(err, raftstore.ErrNoLease) {
			t.Errorf("it renews another's lease: %v", err)
		}

		own.Node, own.Stop, own.Restarts = "w2", workload.Delete, 7
		must(workerapi.Report.Call(r.ctx, r.link.Call, workerapi.Placement{Pod: "default/w1", Status: own}))(t)
		if s := r.pod(n, "default/w1").Status; s.Node != "w1" || s.Stop != "" || s.Restarts != 7 {
			t.Errorf("its own pod has %+v", s)
		}

		own.Addrs = other.Addrs
		_, err := workerapi.Report.Call(r.ctx, r.link.Call, workerapi.Placement{Pod: "default/w1", Status: own})
		expectField(t, err, "Addrs")

		own.Addrs, own.Message = nil, strings.Repeat("x", 10_000)
		_, err = workerapi.Report.Call(r.ctx, r.link.Call, workerapi.Placement{Pod: "default/w1", Status: own})
		expectField(t, err, "Message")

		// Which must not reach the servers' rounds.
		go workerapi.Settle.Call(r.ctx, r.link.Call, feed.Change{Revision: math.MaxUint64})
		began, attributes := time.Now(), state.NodeAttributes{Addrs: []netip.Addr{r.Node("w1").Addr().Addr()}}
		for i := range 60 {
			attributes.Resources = map[string]int64{fmt.Sprint("example.com/r", i): 1}
			must(workerapi.Register.Call(r.ctx, r.link.Call, heartbeat.Registration{
				Addr:       n.Addr(),
				RunsPods:   true,
				Attributes: attributes,

				KnowsKeepFiles: true,
			}))(t)
		}

		if s := r.nodeStatus(n, "w1"); !s.Worker || s.Addr != r.Node("w1").Addr() || time.Since(began) < time.Minute {
			t.Errorf("60 sessions take %v, and leave %+v", time.Since(began), s)
		}

		attributes.Resources = map[string]int64{"a": 1, "b": 1, "c": 1, "d": 1, "e": 1}
		_, err = workerapi.SetAttributes.Call(r.ctx, r.link.Call, workerapi.Session{Attributes: attributes})
		expectField(t, err, "Resources")
		r.startPod("default/friend", "w2", workload.Pod{Labels: clusterparts.Labels{"role": "friend"}})
		must(n.Pods.Delete(r.ctx, "default/friend"))(t)
		time.Sleep(time.Second)
	})
}

// Each line is a call: its method as a letter from A on, and its arguments, in which $1 and $2 stand for the placements
// of the two pods. $3 and $4 name the pods of a job and of an autoscaled set on w1, and begin their status.
func FuzzCallsOfAWorker(f *testing.F) {
	f.Add(`B{"runsPods":true,"attributes":{"addrs":["192.0.2.1"],"resources":{"cpu":9223372036854775807},"labels":{"a":"b"},"conditions":{"":""}}}
C1
D{"number":2}
E{"number":2,"attributes":{"addrs":["::1"],"taints":[{"key":"a","effect":"NoExecute"}],"tunnel":"x","draining":true}}
F{"number":2}
G{"number":2}`)

	f.Add(`K{"pod":"default/w1","status":{"placement":$1,"phase":"Failed","ports":[0],"readySince":"9999-01-01T00:00:00Z","containers":[{}]}}
L{"pod":"default/w2","status":{"placement":$2}}
M{"pod":"default/w1","status":{"placement":$1},"text":"why"}
N{"pod":"default/w1","status":{"placement":$1},"text":"load","value":-1}
U99999
V{"revision":1,"pod":"default/w1","stops":true}
W"default"`)

	f.Add(`K{$3,"phase":"Failed","exit":{"code":-1,"time":"9999-01-01T00:00:00Z"}}}
K{$4,"phase":"Running","ready":true,"restarts":999999,"unfit":["w1"]}}
N{$4},"text":"load","value":1e308}
L{$4}}`)

	f.Fuzz(func(t *testing.T, calls string) {
		withRogue(t, func(r *rogue) {
			putSet := func(key string, set workload.Set) string {
				set.Pod = pinnedTo("w1", set.Pod)
				must(r.Node("n1").Sets.Put(r.ctx, key, set))(t)
				time.Sleep(time.Second)
				key = must(r.Node("n1").Sets.Pods(r.ctx, key))(t)[0].Key()
				return `"pod":"` + key + `","status":{"placement":` + r.placementOf(key)
			}

			scaled := workload.Set{
				Replicas:  1,
				Autoscale: &workload.Autoscale{Min: 1, Max: 3, Targets: []workload.Target{{Metric: "load", PerPod: 1}}},
			}

			names := strings.NewReplacer("$1", r.placementOf("default/w1"), "$2", r.placementOf("default/w2"),
				"$3", putSet("on-w1/job", workload.Set{Kind: workload.Job, Retries: 2}),
				"$4", putSet("on-w1/scaled", scaled))
			for _, line := range strings.SplitN(names.Replace(calls), "\n", 100) {
				request := []byte(line + " ")
				request[0] -= 'A'
				ctx, cancel := context.WithTimeout(r.ctx, time.Second)
				_, err := r.link.Call(ctx, request)
				cancel()
				if errors.Is(err, link.ErrBroken) && r.nodeStatus(r.Node("n1"), "w1").State != "" { // as after a panic
					t.Fatalf("%q: %v", line, err)
				}
			}

			time.Sleep(20 * time.Second)
			for _, e := range r.Node("n1").Events() {
				if strings.Contains(fmt.Sprint(e), "panic") || strings.Contains(fmt.Sprint(e), "loop failed") {
					t.Error(e)
				}
			}
		})
	})
}

// Whatever a worker answers, the calls of a server return, and tell nothing of other nodes' pods.
func FuzzAnswersOfAWorker(f *testing.F) {
	f.Add(`{"pod":"default/w2","placement":$2,"cpu":5}` + "\n" + `{"pod":"default/w1","placement":$1,"cpu":-5}` +
		"\n{}\n")
	f.Add(`{"bytes":-1}` + "\n" + `{"bytes":9223372036854775807}` + "\nabc")
	f.Add("\x01\xff\xff\xff\xff")

	f.Fuzz(func(t *testing.T, answer string) {
		withRogue(t, func(r *rogue) {
			n := r.Node("n1")
			r.answer.Store(strings.NewReplacer("$1", r.placementOf("default/w1"),
				"$2", r.placementOf("default/w2")).Replace(answer))

			for _, u := range must(n.Usage(r.ctx, ""))(t) {
				if u.Pod != "default/w1" || u.CPU < 0 || u.Memory < 0 {
					t.Errorf("%+v", u)
				}
			}

			log := must(n.Logs(r.ctx, "default/w1", cluster.LogOptions{}))(t)
			if got, _ := io.ReadAll(log); len(got) > 2*len(answer) {
				t.Errorf("the log has %d bytes", len(got))
			}

			log.Close()
			n.Exec(r.ctx, "default/w1", cluster.ExecOptions{Command: []string{"true"}})
			if c, err := n.DialPod(r.ctx, "default/w1", 8080); err == nil {
				c.Close()
			}
		})
	})
}
