package scheduler

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// daemonTolerations are the tolerations that Kubernetes adds to DaemonSet pods.
var daemonTolerations = []Toleration{
	{Key: "node.kubernetes.io/not-ready", Operator: OpExists, Effect: NoExecute},
	{Key: "node.kubernetes.io/unreachable", Operator: OpExists, Effect: NoExecute},
	{Key: "node.kubernetes.io/disk-pressure", Operator: OpExists, Effect: NoSchedule},
	{Key: "node.kubernetes.io/memory-pressure", Operator: OpExists, Effect: NoSchedule},
	{Key: "node.kubernetes.io/pid-pressure", Operator: OpExists, Effect: NoSchedule},
	{Key: taintUnschedulable.Key, Operator: OpExists, Effect: NoSchedule},
}

// DaemonSetPods returns one copy of the template pod for each node that the template selects and tolerates. The
// standard DaemonSet tolerations are added. Each copy is named after the template and its node, is pinned to that node,
// and has the template's name in DaemonSet.
func (s *State) DaemonSetPods(pod Pod) []Pod {
	s.lockForRead()
	defer s.mu.Unlock()

	spec := compileDaemonSet(pod)
	var pods []Pod
	for _, n := range s.eng.Nodes() {
		if s.passesStaticFilters(spec, s.nodes[n.Name]) {
			pods = append(pods, pinDaemonPod(spec.pod, n.Name))
		}
	}

	return pods
}

// DaemonSetPod returns the copy that [State.DaemonSetPods] makes for a node, whether or not the template selects that
// node.
func DaemonSetPod(template Pod, node string) Pod {
	return pinDaemonPod(compileDaemonSet(template).pod, node)
}

func compileDaemonSet(template Pod) *compiledSpec {
	spec := &compiledSpec{pod: template.clone()}
	spec.pod.DaemonSet, spec.pod.Tolerations = template.Name, append(spec.pod.Tolerations, daemonTolerations...)
	for _, term := range template.NodeAffinity {
		var c validator
		c.checkNodeTerm("", term)
		if len(c.Faults) == 0 { // SetPod reports the others
			matcher, _ := term.compileMatcher()
			spec.required = append(spec.required, matcher)
		}
	}

	return spec
}

func (s *sharedState) passesStaticFilters(spec *compiledSpec, n *Node) bool {
	return staticFilter{n, s.cfg.Filter}.checkCompiled(spec)&engine.PassesStatic != 0
}

// pinDaemonPod returns the template's pod for a node. The pin is the last requirement of each term.
func pinDaemonPod(template Pod, node string) Pod {
	p := template.clone()
	p.Name += "-" + node
	if len(p.NodeAffinity) == 0 {
		p.NodeAffinity = []NodeTerm{{}}
	}

	pin := clusterparts.Requirement{Key: "metadata.name", Operator: clusterparts.OpIn, Values: []string{node}}
	for i, term := range p.NodeAffinity {
		p.NodeAffinity[i].Names = append(slices.Clone(term.Names), pin)
	}

	return p
}

// daemonTemplateOf is the inverse of pinDaemonPod.
func daemonTemplateOf(pod *engine.Pod) Pod {
	p := exportPod(pod)
	p.Name, p.Node, p.Nominated, p.Share.Device = p.DaemonSet, "", "", 0
	if !compiledSpecOf(pod.Spec).pinned {
		return p
	}

	for i, term := range p.NodeAffinity {
		if len(term.Labels)+len(term.Names) == 1 {
			p.NodeAffinity = nil
			break
		}
		p.NodeAffinity[i].Names = term.Names[:len(term.Names)-1]
	}

	return p
}

// withKnownDaemonSets returns a copy of shapes that also lists the DaemonSets that have pods in s.
func (s *State) withKnownDaemonSets(shapes []Shape) []Shape {
	s.lockForWrite()
	defer s.mu.Unlock()

	shapes = slices.Clone(shapes)
	largest := s.largestDaemonPods()
	for _, key := range keysInOrder(largest) {
		template := daemonTemplateOf(largest[key])
		for i, shape := range shapes {
			if !slices.ContainsFunc(shape.DaemonSets, func(p Pod) bool { return p.Ref() == template.Ref() }) {
				shapes[i].DaemonSets = append(slices.Clip(shape.DaemonSets), template)
			}
		}
	}

	return shapes
}

// largestDaemonPods returns one pod for each DaemonSet's key. Its pods differ during a rolling update.
func (s *sharedState) largestDaemonPods() map[string]*engine.Pod {
	largest := map[string]*engine.Pod{}
	for p := range s.pods.All() {
		name := compiledSpecOf(p.Spec).pod.DaemonSet
		if name == "" || p.Finished || p.Terminating {
			continue
		}

		key := p.Labels.Namespace + "/" + name
		o := largest[key]
		if o == nil ||
			cmp.Or(cmp.Compare(s.eng.PodSize(o.Spec), s.eng.PodSize(p.Spec)), cmp.Compare(p.Name, o.Name)) < 0 {
			largest[key] = p
		}
	}

	return largest
}

// addNodeWithDaemons adds a node, and binds a pod of each template that selects it, whether or not it fits.
func (s *State) addNodeWithDaemons(n Node, templates []Pod) error {
	var pods []Pod
	s.lockForRead() // Config.Filter is only called under the lock
	for _, template := range templates {
		if spec := compileDaemonSet(template); s.passesStaticFilters(spec, &n) {
			pods = append(pods, spec.pod)
		}
	}
	s.mu.Unlock()

	// One invalid value does not keep the others out; the first error is reported.
	err := s.SetNode(n)
	for _, p := range pods {
		p.Name += "-" + n.Name
		p.Node = n.Name // not pinned, so that all nodes share one spec
		podErr := s.SetPod(p)
		err = cmp.Or(err, podErr)
	}

	return err
}
