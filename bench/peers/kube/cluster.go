package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	v1 "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	storage "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// draw generates random objects from a small alphabet, so that they often interact.
type draw struct {
	*rand.Rand
	pods int // made so far
}

func (d *draw) chance(percent int) bool { return d.IntN(100) < percent }

func one[T any](d *draw, of ...T) T { return of[d.IntN(len(of))] }

func some[T any](d *draw, percent int, v T) *T {
	if d.chance(percent) {
		return &v
	}
	return nil
}

const driver = "disks.example"

var namespaces = []string{"shop", "lab"}

// cluster generates a few nodes, running and pending pods, and the objects that they refer to.
func cluster(seed uint64) (objects []runtime.Object) {
	d := &draw{Rand: rand.New(rand.NewPCG(seed, 0))}

	for _, name := range namespaces {
		objects = append(objects, &v1.Namespace{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Namespace"},
			ObjectMeta: metav1.ObjectMeta{
				Name:   name,
				Labels: map[string]string{v1.LabelMetadataName: name, "team": one(d, "red", "blue")},
			}})
	}

	disks := d.chance(25)
	if disks {
		objects = append(objects, d.storage()...)
	}

	// The nodes, each with a limit on its volumes if the cluster has disks.
	count := 1 + d.IntN(6)
	for i := range count {
		objects = append(objects, d.node(i))
		if disks {
			objects = append(objects, &storage.CSINode{
				TypeMeta:   metav1.TypeMeta{APIVersion: "storage.k8s.io/v1", Kind: "CSINode"},
				ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("n", i)},
				Spec: storage.CSINodeSpec{
					Drivers: []storage.CSINodeDriver{
						{
							Name:        driver,
							NodeID:      fmt.Sprint("n", i),
							Allocatable: &storage.VolumeNodeResources{Count: new(int32(1 + d.IntN(3)))},
						},
					},
				},
			})
		}
	}

	taken := map[string]bool{} // host ports and claims in use; any claim may be limited to one pod
	take := func(key string) bool {
		was := taken[key]
		taken[key] = true
		return was
	}

	// The running pods. A pod loses the claims and host ports that an earlier pod has taken.
	for range d.IntN(3 * count) {
		p := d.pod(disks)
		p.Spec.NodeName, p.Status.Phase = fmt.Sprint("n", d.IntN(count)), v1.PodRunning
		p.Spec.Volumes = slices.DeleteFunc(p.Spec.Volumes, func(v v1.Volume) bool {
			return take(p.Namespace + "/" + v.PersistentVolumeClaim.ClaimName)
		})

		p.Spec.Containers[0].Ports = slices.DeleteFunc(p.Spec.Containers[0].Ports, func(c v1.ContainerPort) bool {
			return take(fmt.Sprint(p.Spec.NodeName, c.ContainerPort))
		})

		p.Status.StartTime = &metav1.Time{Time: time.Date(2026, 1, 1, 0, 0, d.pods, 0, time.UTC)}
		if d.chance(10) {
			p.DeletionTimestamp = &metav1.Time{Time: time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC)}
		}

		objects = append(objects, p)
	}

	// The budgets that preemption has to consider.
	for i := range d.IntN(3) {
		objects = append(objects, &policy.PodDisruptionBudget{
			TypeMeta:   metav1.TypeMeta{APIVersion: "policy/v1", Kind: "PodDisruptionBudget"},
			ObjectMeta: metav1.ObjectMeta{Namespace: one(d, namespaces...), Name: fmt.Sprint("budget-", i)},
			Spec:       policy.PodDisruptionBudgetSpec{MinAvailable: new(intstr.FromInt32(1)), Selector: d.selector()},
			Status: policy.PodDisruptionBudgetStatus{
				DisruptionsAllowed: int32(d.IntN(2)),
				CurrentHealthy:     1,
				DesiredHealthy:     1,
				ExpectedPods:       1,
			},
		})
	}

	// The pending pods, which are the questions to the scheduler.
	for range 1 + d.IntN(4) {
		p := d.pod(disks)
		p.Status.Phase, p.Spec.Priority = v1.PodPending, new(one[int32](d, 0, 10, 20, 30))
		if d.chance(10) {
			p.Status.NominatedNodeName = fmt.Sprint("n", d.IntN(count))
		}
		objects = append(objects, p)
	}

	return objects
}

func (d *draw) node(i int) *v1.Node {
	name := fmt.Sprint("n", i)
	n := &v1.Node{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Node"},
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{v1.LabelHostname: name}},
	}
	if d.chance(85) {
		n.Labels[v1.LabelTopologyZone] = one(d, "a", "b", "c")
	}

	if d.chance(60) {
		n.Labels["disk"] = one(d, "ssd", "hdd")
	}
	if d.chance(60) {
		n.Labels["cores"] = one(d, "2", "4", "8", "many")
	}

	n.Status.Allocatable = v1.ResourceList{
		v1.ResourceCPU:    resource.MustParse(one(d, "2", "2500m", "4", "6")),
		v1.ResourceMemory: resource.MustParse(one(d, "3Gi", "4Gi", "8G")),
		v1.ResourcePods:   resource.MustParse(one(d, "3", "5", "110")),
	}
	if d.chance(30) {
		n.Status.Allocatable["example.com/gpu"] = resource.MustParse(one(d, "0", "1", "2"))
	}

	for range max(0, d.IntN(8)-5) {
		t := v1.Taint{
			Key:    one(d, "k", "l"),
			Value:  one(d, "", "1", "2"),
			Effect: one(d, v1.TaintEffectNoSchedule, v1.TaintEffectNoExecute, v1.TaintEffectPreferNoSchedule),
		}
		if !slices.ContainsFunc(n.Spec.Taints, func(o v1.Taint) bool { return o.MatchTaint(&t) }) {
			n.Spec.Taints = append(n.Spec.Taints, t)
		}
	}

	if d.chance(10) { // as the node controller does it
		n.Spec.Unschedulable = true
		n.Spec.Taints = append(n.Spec.Taints, v1.Taint{
			Key:    v1.TaintNodeUnschedulable,
			Effect: v1.TaintEffectNoSchedule,
		})
	}

	return n
}

// pod generates a pod without a node or a phase. If disks is true, the pod may refer to claims.
func (d *draw) pod(disks bool) *v1.Pod {
	d.pods++
	name := fmt.Sprint("p", d.pods)
	p := &v1.Pod{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: one(d, namespaces...),
			Name:      name,
			UID:       types.UID(name),
			Labels:    map[string]string{},
		},
	}

	// The labels that selectors refer to.
	if d.chance(90) {
		p.Labels["app"] = one(d, "a", "b")
	}
	if d.chance(50) {
		p.Labels["tier"] = one(d, "x", "y")
	}
	if d.chance(30) {
		p.Labels["version"], p.Labels["track"] = one(d, "1", "2"), one(d, "1", "2")
	}

	s := &p.Spec
	s.Priority = new(one[int32](d, -10, 0, 0, 5, 10, 20))
	if d.chance(10) {
		s.PreemptionPolicy = new(v1.PreemptNever)
	}

	// Requests come from containers, init containers, sidecars, the pod itself and its overhead.
	for i := range 1 + d.IntN(2) {
		s.Containers = append(s.Containers, v1.Container{
			Name:      fmt.Sprint("c", i),
			Image:     "i",
			Resources: d.resources(),
		})
	}

	if d.chance(20) {
		init := v1.Container{Name: "init", Image: "i", Resources: d.resources()}
		if d.chance(40) {
			init.RestartPolicy = new(v1.ContainerRestartPolicyAlways)
		}
		s.InitContainers = append(s.InitContainers, init, v1.Container{
			Name:      "init-2",
			Image:     "i",
			Resources: d.resources(),
		})
	}

	if d.chance(10) {
		s.Resources = &v1.ResourceRequirements{
			Requests: v1.ResourceList{
				v1.ResourceCPU:    resource.MustParse("2"),
				v1.ResourceMemory: resource.MustParse("3Gi"),
			},
		}
	}

	if d.chance(10) {
		s.Overhead = v1.ResourceList{v1.ResourceCPU: resource.MustParse("250m")}
	}

	d.ports(s)
	d.tolerations(s)
	d.where(s)

	// One or two of the six claims that storage names in each namespace.
	if disks && d.chance(40) {
		for _, i := range d.Perm(6)[:1+d.IntN(2)] {
			claim := fmt.Sprint(p.Namespace, "-", i)
			s.Volumes = append(s.Volumes, v1.Volume{
				Name: fmt.Sprint("v", len(s.Volumes)),
				VolumeSource: v1.VolumeSource{
					PersistentVolumeClaim: &v1.PersistentVolumeClaimVolumeSource{ClaimName: claim},
				},
			})
		}
	}

	return p
}

func (d *draw) resources() (r v1.ResourceRequirements) {
	list := func() v1.ResourceList {
		l := v1.ResourceList{}
		if d.chance(70) {
			l[v1.ResourceCPU] = resource.MustParse(one(d, "250m", "500m", "0.5", "1", "1500m"))
		}
		if d.chance(50) {
			l[v1.ResourceMemory] = resource.MustParse(one(d, "256Mi", "512Mi", "1Gi", "1500M"))
		}
		if d.chance(7) {
			l["example.com/gpu"] = resource.MustParse("1")
		}

		return l
	}

	if d.chance(10) { // the request defaults to the limit
		r.Limits = list()
		return r
	}

	r.Requests = list()
	if n, has := r.Requests["example.com/gpu"]; has {
		r.Limits = v1.ResourceList{"example.com/gpu": n}
	}

	return r
}

func (d *draw) ports(s *v1.PodSpec) {
	if !d.chance(20) {
		return
	}

	port := v1.ContainerPort{ContainerPort: one[int32](d, 80, 81), Protocol: one(d, "", v1.ProtocolTCP, v1.ProtocolUDP)}
	s.HostNetwork = d.chance(30)
	if s.HostNetwork && d.chance(50) {
		port.HostPort = port.ContainerPort
	} else if !s.HostNetwork {
		port.HostPort, port.HostIP = port.ContainerPort, one(d, "", "0.0.0.0", "10.0.0.1", "10.0.0.2")
	}

	s.Containers[0].Ports = append(s.Containers[0].Ports, port)
}

func (d *draw) tolerations(s *v1.PodSpec) {
	for range max(0, d.IntN(5)-2) {
		t := v1.Toleration{
			Key:      one(d, "k", "l"),
			Operator: one(d, "", v1.TolerationOpEqual, v1.TolerationOpExists),
			Effect:   one(d, "", v1.TaintEffectNoSchedule, v1.TaintEffectNoExecute),
		}
		if t.Operator != v1.TolerationOpExists {
			t.Value = one(d, "", "1", "2")
		} else if d.chance(20) {
			t.Key = ""
		}

		s.Tolerations = append(s.Tolerations, t)
	}

	if d.chance(10) {
		s.Tolerations = append(s.Tolerations, v1.Toleration{
			Key:      v1.TaintNodeUnschedulable,
			Operator: v1.TolerationOpExists,
		})
	}
}

// where generates a pod's placement constraints.
func (d *draw) where(s *v1.PodSpec) {
	if d.chance(10) {
		s.NodeSelector = map[string]string{"disk": one(d, "ssd", "hdd")}
	}

	s.Affinity = &v1.Affinity{}
	if d.chance(15) {
		s.Affinity.NodeAffinity = &v1.NodeAffinity{RequiredDuringSchedulingIgnoredDuringExecution: &v1.NodeSelector{}}
		for range 1 + d.IntN(2) {
			terms := &s.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms
			*terms = append(*terms, d.nodeTerm())
		}
	}

	if d.chance(10) {
		s.Affinity.PodAffinity = &v1.PodAffinity{}
		for range 1 + d.IntN(4)/3 {
			s.Affinity.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution = append(
				s.Affinity.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution, d.podTerm(),
			)
		}
	}

	if d.chance(12) {
		s.Affinity.PodAntiAffinity = &v1.PodAntiAffinity{}
		for range 1 + d.IntN(4)/3 {
			s.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution = append(
				s.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution, d.podTerm(),
			)
		}
	}

	if *s.Affinity == (v1.Affinity{}) {
		s.Affinity = nil
	}

	keys := []string{v1.LabelTopologyZone, v1.LabelHostname}
	for _, key := range keys[:max(0, d.IntN(10)-7)] { // one of a kind each
		c := v1.TopologySpreadConstraint{
			MaxSkew:            int32(1 + d.IntN(2)),
			TopologyKey:        key,
			WhenUnsatisfiable:  v1.DoNotSchedule,
			LabelSelector:      d.selector(),
			NodeAffinityPolicy: some(d, 30, one(d, v1.NodeInclusionPolicyHonor, v1.NodeInclusionPolicyIgnore)),
			NodeTaintsPolicy:   some(d, 30, one(d, v1.NodeInclusionPolicyHonor, v1.NodeInclusionPolicyIgnore)),
			MinDomains:         some(d, 20, int32(1+d.IntN(4))),
		}
		if c.LabelSelector != nil && d.chance(20) {
			c.MatchLabelKeys = []string{"version", "track"}[:1+d.IntN(2)]
		}

		s.TopologySpreadConstraints = append(s.TopologySpreadConstraints, c)
	}
}

func (d *draw) nodeTerm() (t v1.NodeSelectorTerm) {
	for range d.IntN(3) {
		r := v1.NodeSelectorRequirement{
			Key: one(d, v1.LabelTopologyZone, "disk", "cores"),
			Operator: one(d, v1.NodeSelectorOpIn, v1.NodeSelectorOpNotIn, v1.NodeSelectorOpExists,
				v1.NodeSelectorOpDoesNotExist, v1.NodeSelectorOpGt, v1.NodeSelectorOpLt),
		}

		switch r.Operator {
		case v1.NodeSelectorOpIn, v1.NodeSelectorOpNotIn:
			r.Values = one(d, []string{"a"}, []string{"a", "b"}, []string{"ssd"}, []string{"4", "c"})
		case v1.NodeSelectorOpGt, v1.NodeSelectorOpLt:
			r.Values = []string{one(d, "0", "3", "8")}
		}

		t.MatchExpressions = append(t.MatchExpressions, r)
	}

	if d.chance(15) {
		t.MatchFields = []v1.NodeSelectorRequirement{
			{
				Key:      "metadata.name",
				Operator: one(d, v1.NodeSelectorOpIn, v1.NodeSelectorOpNotIn),
				Values:   []string{fmt.Sprint("n", d.IntN(4))},
			},
		}
	}

	return t
}

func (d *draw) podTerm() v1.PodAffinityTerm {
	t := v1.PodAffinityTerm{
		LabelSelector: d.selector(),
		TopologyKey:   one(d, v1.LabelTopologyZone, v1.LabelHostname, "disk"),
	}
	if d.chance(20) {
		t.Namespaces = []string{one(d, namespaces...)}
	}

	if d.chance(25) {
		t.NamespaceSelector = one(d, &metav1.LabelSelector{},
			&metav1.LabelSelector{MatchLabels: map[string]string{"team": "red"}},
			&metav1.LabelSelector{
				MatchExpressions: []metav1.LabelSelectorRequirement{
					{Key: "team", Operator: metav1.LabelSelectorOpNotIn, Values: []string{"red"}},
				},
			})
	}

	if t.LabelSelector != nil && d.chance(15) { // keys that the selector does not name
		t.MatchLabelKeys, t.MismatchLabelKeys = []string{"version"}, []string{"track"}[:d.IntN(2)]
	}

	return t
}

func (d *draw) selector() *metav1.LabelSelector {
	switch n := d.IntN(20); {
	case n == 0:
		return nil
	case n == 1:
		return &metav1.LabelSelector{}
	case n < 14:
		return &metav1.LabelSelector{MatchLabels: map[string]string{"app": one(d, "a", "b")}}
	default:
		r := metav1.LabelSelectorRequirement{
			Key: one(d, "app", "tier"),
			Operator: one(d, metav1.LabelSelectorOpIn, metav1.LabelSelectorOpNotIn, metav1.LabelSelectorOpExists,
				metav1.LabelSelectorOpDoesNotExist),
		}
		if r.Operator == metav1.LabelSelectorOpIn || r.Operator == metav1.LabelSelectorOpNotIn {
			r.Values = one(d, []string{"a"}, []string{"a", "x"}, []string{"y"})
		}
		return &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{r}}
	}
}
