package podview

import (
	"iter"
	"net/netip"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type rowMap map[string][]byte

func (m rowMap) Get(key string) (raftstore.KV, bool) {
	return raftstore.KV{Key: key, Value: m[key], Create: 1, Mod: 1}, m[key] != nil
}
func (rowMap) Range(raftstore.Range) iter.Seq[raftstore.KV] { return nil }
func (rowMap) Revision() raftstore.Revision                 { return 1 }

func BenchmarkReadPodOfSet(b *testing.B) {
	p := workload.Pod{Labels: clusterparts.Labels{"app": "web"}, Image: "web:1", Requests: map[string]int64{"cpu": 100}}
	rows := rowMap{"/cluster/revisions//cluster/sets/default/web|hash": kube.Encode(workload.Revision{Pod: p})}
	now := time.Now().UTC().Truncate(time.Second)
	p.Namespace, p.Name, p.Owner = "default", "web-1", "/cluster/sets/default/web"
	p.Origin = workload.Origin{Kind: workload.Deployment, Created: 1, Template: "hash", Number: 1}
	p.Status = workload.PodStatus{
		Created:    now,
		Serial:     1,
		Node:       "n",
		Placement:  1,
		Phase:      workload.Running,
		Addrs:      []netip.Addr{netip.IPv6Loopback()},
		Ready:      true,
		ReadySince: now,
		Started:    now,
	}

	rows["/cluster/pods/"+p.Key()] = kube.Encode(p)
	v := &view{kind: kube.TypeOf(corev1.SchemeGroupVersion, &corev1.Pod{}, nil), decode: workload.NewPodDecoder()}
	b.ReportAllocs()

	for b.Loop() {
		if e, err := v.readEntry(rows, kube.Name{Namespace: p.Namespace, Name: p.Name}); e == nil {
			b.Fatal(err)
		}
	}
}
