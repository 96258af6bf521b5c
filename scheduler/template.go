package scheduler

import (
	"maps"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// compiledSpec is this package's data for an engine.Spec. It is shared by pods that differ only in name, labels, node
// and status.
type compiledSpec struct {
	pod       Pod
	required  []kube.NodeMatcher
	preferred []kube.NodeMatcher
	pinned    bool        // every required term names a node, as for DaemonSet pods
	volumes   *podVolumes // nil: no claims to check
}

func compiledSpecOf(sp *engine.Spec) *compiledSpec {
	return sp.UserData.(*compiledSpec)
} //nolint:errcheck // all specs are made here

func writePodTermKey(b *engine.KeyBuilder, t *PodTerm) {
	b.AddStrings(t.Selector.String(), t.NamespaceSelector.String(), t.TopologyKey, strconv.Itoa(len(t.Namespaces)))
	b.AddStrings(t.Namespaces...)
}

// writeStaticKey encodes the fields that the static filters read.
func (p *Pod) writeStaticKey(b *engine.KeyBuilder) {
	b.AddLabels(p.NodeSelector)
	b.AddInts(int64(len(p.Tolerations)), int64(len(p.NodeAffinity)))
	for _, t := range p.Tolerations {
		b.AddStrings(t.Key, string(t.Operator), t.Value, string(t.Effect))
	}
	for _, t := range p.NodeAffinity {
		b.AddRequirements(t.Labels)
		b.AddRequirements(t.Names)
	}
}

// fitKey encodes the fields that affect filtering and scoring, except the pod's labels.
func (p *Pod) fitKey() string { return string(p.appendFitKey(make(engine.KeyBuilder, 0, 128))) }

func (p *Pod) appendFitKey(b engine.KeyBuilder) engine.KeyBuilder {
	b.AddInts(int64(len(p.Requests)))
	for _, k := range keysInOrder(p.Requests) {
		b.AddStrings(k)
		b.AddInts(p.Requests[k])
	}

	p.writeStaticKey(&b)
	b.AddInts(int64(len(p.Claims)))
	for _, name := range p.Claims {
		b.AddStrings(p.Namespace, name)
	}

	b.AddInts(int64(len(p.PreferNodes)), int64(len(p.HostPorts)), int64(p.Share.Milli))
	b.AddStrings(p.Share.Resource)
	for _, t := range p.PreferNodes {
		b.AddInts(int64(t.Weight))
		b.AddRequirements(t.Term.Labels)
		b.AddRequirements(t.Term.Names)
	}

	for _, h := range p.HostPorts {
		b.AddStrings(h.String())
	}

	b.AddInts(int64(len(p.Replaces)))
	b.AddStrings(p.Replaces...)
	if !p.hasPodConstraints() {
		return b
	}

	b.AddStrings(p.Namespace)
	b.AddInts(int64(len(p.PodAffinity)), int64(len(p.PodAntiAffinity)), int64(len(p.PreferPods)), int64(len(p.Spread)))
	for i := range p.PodAffinity {
		writePodTermKey(&b, &p.PodAffinity[i])
	}

	for i := range p.PodAntiAffinity {
		writePodTermKey(&b, &p.PodAntiAffinity[i])
	}

	for i := range p.PreferPods {
		b.AddInts(int64(p.PreferPods[i].Weight))
		writePodTermKey(&b, &p.PreferPods[i].Term)
	}

	for _, t := range p.Spread {
		b.AddStrings(t.TopologyKey, t.Selector.String())
		b.AddInts(int64(t.MaxSkew), int64(t.MinDomains), engine.BoolToInt(t.Soft), engine.BoolToInt(t.IgnoreAffinity),
			engine.BoolToInt(t.HonorTaints))
	}

	return b
}

// hasPodConstraints reports whether the pod has pod affinity, anti-affinity or topology spread.
func (p *Pod) hasPodConstraints() bool {
	return len(p.PodAffinity)+len(p.PodAntiAffinity)+len(p.PreferPods)+len(p.Spread) > 0
}

// SameDemand reports whether two pods fit the same nodes equally well. Labels are compared too, because the
// anti-affinity of other pods may select them.
func (p *Pod) SameDemand(o *Pod) bool {
	return maps.Equal(p.Labels, o.Labels) && p.fitKey() == o.fitKey()
}

// internTemplate returns the shared template of a valid pod.
func (s *sharedState) internTemplate(p *Pod) engine.Template {
	tmpl := engine.Template{Spec: s.internSpec(p), Labels: s.eng.InternLabels(p.Namespace, p.Labels)}
	if own := &compiledSpecOf(tmpl.Spec).pod.Labels; len(*own) > 0 { // one copy is enough
		*own = tmpl.Labels.Labels
	}
	return tmpl
}

// internSpec returns the spec that p shares with all equivalent pods, and compiles it if p is the first of them.
func (s *sharedState) internSpec(p *Pod) *engine.Spec {
	// The first part of the key decides where the pod fits, and how well.
	where := p.appendFitKey(make(engine.KeyBuilder, 0, 256))
	for _, name := range p.Claims {
		where.AddInts(s.claimGeneration(p.Namespace + "/" + name))
	}

	objective := string(s.cfg.Profiles[p.Profile])
	where.AddStrings(objective)

	// The rest tells apart pods that fit alike.
	b := where
	b.AddStrings(p.Namespace)
	b.AddInts(int64(p.Priority), engine.BoolToInt(p.NoPreemption))
	b.AddInts(int64(len(p.Gates)))
	b.AddStrings(p.Gates...)
	b.AddInts(int64(len(p.Unread)))
	b.AddStrings(p.Unread...)
	b.AddStrings(p.Gang, p.Profile, p.DaemonSet)
	for _, t := range p.Tolerations {
		if t.Seconds != nil {
			b.AddInts(1, *t.Seconds)
		} else {
			b.AddInts(0)
		}
	}

	custom := s.cfg.Filter != nil || s.cfg.Score != nil
	if custom { // custom functions can read the labels, and all the rest
		b.AddLabels(p.Labels)
		where = b
	}

	if sp := s.eng.LookupSpec(string(b)); sp != nil {
		return sp
	}

	key := string(b)
	sp := s.compileSpec(p, key, key[:len(where)], custom)
	sp.Objective = objective

	s.eng.AddSpec(sp)
	s.addPodConstraints(sp, &compiledSpecOf(sp).pod)
	return sp
}

// compileSpec translates a valid pod into the engine's form. custom says that Config.Filter or Config.Score is set.
func (s *sharedState) compileSpec(p *Pod, key, fitKey string, custom bool) *engine.Spec {
	t := &compiledSpec{pod: p.clone()}
	t.pod.clearIdentityAndStatus()
	if !custom {
		t.pod.Labels = nil
	}

	sp := &engine.Spec{
		Key:            key,
		FitKey:         fitKey,
		UserData:       t,
		HasPreferences: len(p.PreferNodes) > 0,
		Priority:       p.Priority,
	}
	if p.Gang != "" {
		sp.Gang = p.Namespace + "/" + p.Gang
	}

	for _, name := range keysInOrder(p.Requests) {
		if need := p.Requests[name]; need > 0 {
			sp.Requests = append(sp.Requests, engine.Request{Resource: s.eng.ResourceID(name), Amount: need})
		}
	}
	sp.Requests = append(sp.Requests, engine.Request{Resource: s.eng.ResourceID(ResourcePods), Amount: 1})

	if len(p.Claims) > 0 && s.claimsRequired {
		limit := func(driver string) int { return s.eng.ResourceID(AttachLimit + driver) }
		t.volumes, sp.Volumes, sp.VolumeRefusal = s.binder.resolveClaims(p.Namespace, p.Claims, limit)
	}

	if p.Share.Milli > 0 {
		sp.Share = engine.Share{Resource: int32(s.eng.ResourceID(p.Share.Resource)), Milli: p.Share.Milli}
	}

	for _, h := range p.HostPorts {
		sp.Ports = append(sp.Ports, engine.HostPort(h.withDefaults()))
	}

	t.compileNodeAffinity(&t.pod)
	if len(t.required) == 1 {
		sp.OnlyNode = t.required[0].PinnedNodeName()
	}

	var staticKey engine.KeyBuilder
	p.writeStaticKey(&staticKey)
	sp.InclusionKey = string(staticKey)
	sp.StaticKey = sp.InclusionKey
	if custom {
		sp.StaticKey = fitKey
	}

	return sp
}

// clearIdentityAndStatus clears the fields in which pods with the same spec differ.
func (p *Pod) clearIdentityAndStatus() {
	p.Name = ""
	p.Node = ""
	p.Nominated = ""
	p.Share.Device = 0
	p.Started = time.Time{}
	p.Terminating = false
	p.Finished = false
}

func (t *compiledSpec) compileNodeAffinity(p *Pod) {
	t.pinned = len(p.NodeAffinity) > 0
	for _, term := range p.NodeAffinity {
		c, _ := term.compileMatcher() // already validated
		t.required = append(t.required, c)
		t.pinned = t.pinned && c.PinnedNodeName() != ""
	}

	for _, term := range p.PreferNodes {
		c, _ := term.Term.compileMatcher()
		t.preferred = append(t.preferred, c)
	}
}

// addPodConstraints registers a pod's inter-pod constraints with the engine.
func (s *sharedState) addPodConstraints(sp *engine.Spec, p *Pod) {
	match := func(t PodTerm) engine.PodMatcher {
		if len(t.Namespaces) == 0 && t.NamespaceSelector == nil {
			t.Namespaces = []string{p.Namespace}
		}
		return engine.PodMatcher(t)
	}

	for _, t := range p.Spread {
		s.eng.AddSpread(sp, p.Namespace, engine.SpreadConstraint(t))
	}

	var affinity []engine.PodMatcher
	for _, t := range p.PodAffinity {
		affinity = append(affinity, match(t))
	}
	s.eng.AddAffinity(sp, affinity)

	for _, t := range p.PodAntiAffinity {
		s.eng.AddAntiAffinity(sp, match(t))
	}

	for _, t := range p.PreferPods {
		s.eng.AddPreferredAffinity(sp, match(t.Term), t.Weight)
	}

	if len(p.Spread) > 0 {
		s.eng.SetReplaced(sp, p.Replaces)
	}
}

// refreshTemplate interns a template again if it has been released.
func (s *sharedState) refreshTemplate(tmpl engine.Template) engine.Template {
	if tmpl.IsReleased() {
		v := compiledSpecOf(tmpl.Spec).pod
		v.Labels = tmpl.Labels.Labels
		return s.internTemplate(&v)
	}
	return tmpl
}
