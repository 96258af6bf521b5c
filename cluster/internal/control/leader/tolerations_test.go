package leader

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

func tolerating(key string, seconds ...int64) (p workload.Pod) {
	t := scheduler.Toleration{Key: key, Operator: scheduler.OpExists, Effect: scheduler.NoExecute}
	if len(seconds) == 0 {
		p.Tolerations = append(p.Tolerations, t)
	}
	for _, s := range seconds {
		t.Seconds = &s
		p.Tolerations = append(p.Tolerations, t)
	}
	return p
}

// placeOnA puts a pod of any origin on the node a. Its set cannot be read, so no controller touches the pod.
func (p *pretended) placeOnA(name string, pod workload.Pod) {
	if pod.Owner != "" {
		pod.Owner += name
		created, err := p.store.Put(p.Context(), pod.Owner, []byte("{}"))
		p.wrote(created, err)
		pod.Origin.Created = created
	}

	pod.Namespace, pod.Name = "default", name
	pod.Status.Node, pod.Status.Placement = "a", 1
	pod.Status.Phase, pod.Status.Ready = workload.Running, true
	p.wrote(schema.Unchecked[workload.Pod](p.store, schema.Pods).Put(p.Context(), pod.Key(), pod))
	p.wrote(p.store.Put(p.Context(), pod.PlacementFence().Key, pod.PlacementFence().Bytes))
}

func (p *pretended) isOnA(name string) bool {
	s := p.podAfter(0, name)
	return s.Node == "a" && s.Placement == 1 && s.Stop == ""
}

func TestPodsLeaveALostNodeWhenTheirTolerationExpires(t *testing.T) {
	scale.Gate(t)

	const unreachable, never = "node.kubernetes.io/unreachable", 1000
	ofAPI := func(p workload.Pod) workload.Pod {
		p.DeleteOnEviction, p.Image, p.Container = true, "i", "c"
		return p
	}
	ofSet := func(kind workload.Kind, p workload.Pod) workload.Pod {
		p.Owner, p.Origin = workload.Prefix+"manifests/"+string(kind)+"/default/", workload.Origin{Kind: kind}
		return p
	}
	onlyOn := func(node string) workload.Pod {
		return workload.Pod{NodeSelector: clusterparts.Labels{clusterparts.LabelHostname: node}}
	}

	cases := map[string]struct {
		pod     workload.Pod
		seconds int
	}{
		"from-go":          {workload.Pod{}, 0},
		"seconds":          {tolerating(unreachable, 60), 60},
		"without-seconds":  {tolerating(unreachable), never},
		"without-key":      {tolerating(""), never},
		"first-of-two":     {tolerating(unreachable, 100, 200), 100},
		"another-taint":    {tolerating("node.kubernetes.io/not-ready"), 0},
		"bare":             {ofAPI(workload.Pod{}), 300},
		"bare-zero":        {ofAPI(tolerating(unreachable, 0)), 0},
		"bare-longer":      {ofAPI(tolerating(unreachable, 400)), 400},
		"applied":          {workload.Pod{}, 300},
		"deployment":       {ofSet(workload.Deployment, workload.Pod{}), 0},
		"deployment-waits": {ofSet(workload.Deployment, tolerating(unreachable, 120)), 120},
		"pinned":           {ofSet(workload.Deployment, onlyOn("a")), 300},
		"with-a-claim":     {ofSet(workload.Deployment, workload.Pod{Claims: []string{"data"}}), 300},
		"until-c-joins":    {ofSet(workload.Deployment, onlyOn("c")), 150},
		"daemon":           {ofSet(workload.DaemonSet, tolerating(unreachable, 10)), never},
		"prolonged":        {tolerating(unreachable, 200), 350},
		"shortened":        {tolerating(unreachable), 170},
	}

	pretend(t, func(p *pretended) {
		p.join("a", "1", "")
		p.join("b", "1", "")
		p.wrote(p.store.Put(p.Context(), schema.ObjectKey(schema.Pods+"default/applied"), []byte("{}")))
		p.wrote(p.store.Put(p.Context(), schema.Claims+"default/data", []byte(`{"status":{"node":"a"}}`)))
		for name, c := range cases {
			p.placeOnA(name, c.pod)
		}

		setSeconds := func(name string, seconds int64) {
			p.wrote(p.store.Update(p.Context(), func(tx *raftstore.Tx) error {
				return p.Pods.AmendTx(tx, "default/"+name, func(p *workload.Pod) {
					p.Tolerations[0].Seconds = &seconds
				})
			}))
		}

		p.endLease("a")
		time.Sleep(7 * time.Second)
		for elapsed := 7; elapsed < 420; elapsed += 10 {
			for name, c := range cases {
				if stays := p.isOnA(name); stays != (elapsed < c.seconds) || stays && p.podAfter(0, name).Ready {
					p.Fatalf("after %d s, the pod %s has %+v", elapsed, name, p.podAfter(0, name))
				}
			}

			if elapsed == 147 {
				p.join("c", "1", "")
				setSeconds("prolonged", 350)
				setSeconds("shortened", 170)
			}
			time.Sleep(10 * time.Second)
		}
	})
}

func TestToleratingPodStaysUntilItsNodeIsGivenUp(t *testing.T) {
	taint := func(key string) func(*pretended) {
		taints := []scheduler.Taint{{Key: key, Effect: scheduler.NoExecute}}
		return func(p *pretended) { p.wrote(p.Nodes.Put(p.Context(), "a", state.NodeInfo{Taints: taints})) }
	}

	for name, end := range map[string]func(*pretended){
		"back":           func(p *pretended) { p.join("a", "1", "") },
		"replaced":       func(p *pretended) { p.join("a", "2", "") },
		"forgotten":      func(p *pretended) { p.wrote(p.Nodes.Delete(p.Context(), "a")) },
		"drained":        func(p *pretended) { p.wrote(p.Nodes.Put(p.Context(), "a", state.NodeInfo{Draining: true})) },
		"deleted":        func(p *pretended) { p.wrote(p.Pods.Delete(p.Context(), "default/p")) },
		"out of service": taint(workload.TaintOutOfService),
		"tainted":        taint("other"),
	} {
		t.Run(name, func(t *testing.T) {
			pretend(t, func(p *pretended) {
				p.join("a", "1", "")
				p.join("b", "1", "")
				p.placeOnA("p", tolerating(taintUnreachable.Key))
				p.endLease("a")

				if s := p.podAfter(failover, "p"); !p.isOnA("p") || p.status("a").State != state.Lost {
					p.Fatalf("%+v on %+v", s, p.status("a"))
				}

				end(p)
				if s := p.podAfter(time.Second, "p"); p.isOnA("p") != (name == "back") {
					p.Errorf("%+v", s)
				}
			})
		})
	}
}
