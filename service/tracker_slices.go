package service

import (
	"cmp"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// service is a service with the slices that the tracker manages for it.
type service struct {
	clusterparts.Service // without slices
	selector             []*label
	indexLabel           *label // the label of the selector whose services list has it; nil without a selector

	// Set by deriveFields.
	hasSelector   bool                // its endpoints come from a selector
	family        [2]bool             // whether it has endpoints in IPv4, IPv6
	anyFamily     bool                // no family is specified, so the pods' addresses decide
	topologyMode  bool                // see usesTopologyMode
	hasNamedPorts bool                // a target port is a name, so ports are resolved for each pod
	ports         portSet             // the same for all pods, unless hasNamedPorts
	labels        clusterparts.Labels // of its slices
	dirty         bool                // changed since it was last published

	slices      []*managedSlice               // in order of creation
	listed      []*clusterparts.EndpointSlice // the Slices of the service as last published, before avoidSuspects
	zonePlans   *[2]zonePlan                  // by family; nil without topologyMode or the capacity of zones
	avoidance   *avoidance                    // nil while no node is suspected
	nameCounter uint64                        // counter from which slice names are generated
}

// portSet is the resolved ports of a group of endpoints, with a key for comparing.
type portSet struct {
	key  string
	list []clusterparts.EndpointPort
}

// managedSlice is an endpoint slice that the tracker writes. A published slice is immutable: the first change of an
// update copies it to draft, which is published when the update ends.
type managedSlice struct {
	service   *service
	portsKey  string // portSet.key
	ipv6      bool
	published *clusterparts.EndpointSlice // nil until first published
	draft     *clusterparts.EndpointSlice // nil if unchanged
	inWatch   bool                        // published is in Tracker.slices
	listIndex int                         // the index of published in service.listed
	pods      []*pod                      // the pod of each endpoint, by index
}

func (sl *managedSlice) latestVersion() *clusterparts.EndpointSlice {
	if sl.draft != nil {
		return sl.draft
	}
	return sl.published
}

// editDraft returns the draft, copying the published slice on first use.
func (sl *managedSlice) editDraft() *clusterparts.EndpointSlice {
	if sl.draft == nil {
		c := *sl.published
		c.Endpoints = make([]clusterparts.Endpoint, len(sl.published.Endpoints), len(sl.published.Endpoints)+1)
		copy(c.Endpoints, sl.published.Endpoints)
		sl.draft = &c
	}
	return sl.draft
}

func (sl *managedSlice) addEndpoint(p *pod, e clusterparts.Endpoint) {
	s := sl.editDraft()
	p.endpoints = append(p.endpoints, endpointRef{sl, len(sl.pods)})
	s.Endpoints = append(s.Endpoints, e)
	sl.pods = append(sl.pods, p)
}

// removeEndpoint removes the endpoint at an index and moves the last one there.
func (sl *managedSlice) removeEndpoint(at int) {
	s := sl.editDraft()
	sl.pods[at].dropEndpointRef(sl, at)

	last := len(sl.pods) - 1
	if at != last {
		p := sl.pods[last]
		for i := range p.endpoints {
			if p.endpoints[i].slice == sl && p.endpoints[i].index == last {
				p.endpoints[i].index = at
			}
		}
		sl.pods[at], s.Endpoints[at] = p, s.Endpoints[last]
	}

	sl.pods[last] = nil
	sl.pods = sl.pods[:last]
	s.Endpoints = s.Endpoints[:last]
}

func (p *pod) dropEndpointRef(sl *managedSlice, at int) {
	p.endpoints = slices.DeleteFunc(p.endpoints, func(s endpointRef) bool { return s.slice == sl && s.index == at })
}

func (p *pod) endpointIn(v *service, ipv6 bool) (endpointRef, bool) {
	for _, s := range p.endpoints {
		if s.slice.service == v && s.slice.ipv6 == ipv6 {
			return s, true
		}
	}
	return endpointRef{}, false
}

// deriveFields computes the fields that depend only on the service.
func (v *service) deriveFields() {
	v.dirty = true
	v.hasSelector = len(v.Selector) > 0 && v.ExternalName == ""

	v.family, v.anyFamily = familiesOf(&v.Service)
	v.topologyMode = usesTopologyMode(&v.Service)
	v.hasNamedPorts = slices.ContainsFunc(v.Ports, func(p clusterparts.ServicePort) bool {
		return p.TargetPort == 0 && p.TargetName != ""
	})

	v.ports = portSet{}
	if !v.hasNamedPorts {
		v.ports = resolvePorts(v.Ports, nil)
	}

	l := make(clusterparts.Labels, len(v.Labels)+1)
	maps.Copy(l, v.Labels)
	for _, reserved := range [...]string{labelHeadless, clusterparts.LabelServiceName, clusterparts.LabelManagedBy} {
		delete(l, reserved)
	}

	if v.Headless {
		l[labelHeadless] = ""
	}
	if !maps.Equal(l, v.labels) {
		v.labels = l
	}
}

func (v *service) selectsPod(p *pod) bool {
	for _, l := range v.selector {
		if !p.hasLabel(l) {
			return false
		}
	}
	return true
}

// affectedPods lists the pods that the service selects or has endpoints for, sorted by name.
func (v *service) affectedPods() []*pod {
	var all []*pod
	for _, sl := range v.slices {
		all = append(all, sl.pods...)
	}

	if len(v.selector) > 0 {
		rarest := slices.MinFunc(v.selector, func(a, b *label) int { return cmp.Compare(len(a.pods), len(b.pods)) })
		for _, p := range rarest.pods {
			if v.selectsPod(p) {
				all = append(all, p)
			}
		}
	}

	slices.SortFunc(all, func(a, b *pod) int { return strings.Compare(a.name, b.name) })
	return slices.Compact(all)
}

// initService builds the slices of a service that is about to be published for the first time. earlier has the
// slices that an earlier tracker wrote for it, sorted by name.
func (t *Tracker) initService(sp *namespace, v *service, earlier []*clusterparts.EndpointSlice) {
	v.deriveFields()
	if v.hasSelector {
		t.adoptSlices(sp, v, earlier)
	}
	t.reconcileSlices(sp, v, v.affectedPods())
}

// adoptSlices starts from the slices that an earlier tracker wrote.
func (t *Tracker) adoptSlices(sp *namespace, v *service, earlier []*clusterparts.EndpointSlice) {
	for _, s := range earlier {
		sl := &managedSlice{service: v, portsKey: portSetKey(s.Ports), ipv6: s.IPv6, published: s}
		kept := make([]clusterparts.Endpoint, 0, len(s.Endpoints))
		for _, e := range s.Endpoints {
			p := sp.pods[e.Pod]
			if p == nil || !v.selectsPod(p) || len(kept) == t.cfg.MaxPerSlice {
				continue
			}
			if _, duplicate := p.endpointIn(v, s.IPv6); duplicate {
				continue
			}
			p.endpoints = append(p.endpoints, endpointRef{sl, len(kept)})
			kept, sl.pods = append(kept, e), append(sl.pods, p)
		}

		if len(kept) != len(s.Endpoints) {
			sl.editDraft().Endpoints = kept
		}

		sp.sliceNames[s.Name] = struct{}{}
		v.slices = append(v.slices, sl)
		t.stats.Slices++
		t.stats.Endpoints += len(kept)
	}
}

// endpointGroup is endpoints of one family and port set that are not in a slice yet.
type endpointGroup struct {
	ports portSet
	ipv6  bool
	pods  []*pod
}

// reconcileSlices updates the slices of a service after the service or the given pods have changed. It works in the
// order of Kubernetes' reconciler: update and remove in place; fill the slices that are rewritten anyway, fullest
// first; use one more slice if it takes all the rest; only then create slices. Slices are never rebalanced, because
// that would cost writes.
func (t *Tracker) reconcileSlices(sp *namespace, v *service, pods []*pod) {
	if t.batch != nil {
		t.deferToBatch(v.Key(), pods)
		return
	}

	pods = t.replanZones(v, pods)
	if len(pods) == 1 && !v.dirty && t.updateInPlace(v, pods[0]) {
		return
	}

	before := 0
	for _, sl := range v.slices {
		before += len(sl.pods)
		if v.dirty && !maps.Equal(sl.latestVersion().Labels, v.labels) {
			sl.editDraft().Labels = v.labels
		}
	}

	var waiting []*endpointGroup
	for _, p := range pods {
		for _, ipv6 := range [2]bool{false, true} {
			e, ports, want := v.desiredEndpoint(t, p, ipv6)
			s, has := p.endpointIn(v, ipv6)
			if has && want && s.slice.portsKey == ports.key {
				s.updateEndpoint(&e)
				continue
			}

			if has {
				s.slice.removeEndpoint(s.index)
			}
			if want {
				waiting = addToGroup(waiting, ports, ipv6, p)
			}
		}
	}

	for _, b := range waiting {
		t.placeEndpoints(sp, v, b)
	}

	t.reconcilePlaceholders(sp, v)
	t.publishChanges(sp, v, before)
}

// updateInPlace is the fast path for a pod whose endpoints stay in their slices, as when its readiness changes. It
// visits no other slice. If it returns false, it has published nothing.
func (t *Tracker) updateInPlace(v *service, p *pod) bool {
	edited := make([]*managedSlice, 0, 2)
	for _, ipv6 := range [2]bool{false, true} {
		e, ports, want := v.desiredEndpoint(t, p, ipv6)
		ref, has := p.endpointIn(v, ipv6)
		if has != want || has && ref.slice.portsKey != ports.key {
			return false
		}
		if has && ref.updateEndpoint(&e) {
			edited = append(edited, ref.slice)
		}
	}

	if len(edited) == 0 {
		return true
	}

	listed := slices.Clone(v.listed)
	for _, sl := range edited {
		listed[sl.listIndex] = sl.draft
		t.publishSlice(sl)
	}

	t.publishWithSlices(v, listed)
	return true
}

// updateEndpoint writes e to the slice's draft if it differs, and reports whether it did.
func (ref endpointRef) updateEndpoint(e *clusterparts.Endpoint) bool {
	if sameEndpoint(&ref.slice.latestVersion().Endpoints[ref.index], e) {
		return false
	}
	ref.slice.editDraft().Endpoints[ref.index] = *e
	return true
}

func addToGroup(l []*endpointGroup, ports portSet, ipv6 bool, p *pod) []*endpointGroup {
	i := slices.IndexFunc(l, func(b *endpointGroup) bool { return b.ipv6 == ipv6 && b.ports.key == ports.key })
	if i < 0 {
		i, l = len(l), append(l, &endpointGroup{ports: ports, ipv6: ipv6})
	}
	l[i].pods = append(l[i].pods, p)
	return l
}

// placeEndpoints distributes a group of endpoints over slices.
func (t *Tracker) placeEndpoints(sp *namespace, v *service, b *endpointGroup) {
	limit := t.cfg.MaxPerSlice
	fill := func(sl *managedSlice) {
		for len(b.pods) > 0 && len(sl.pods) < limit {
			sl.addEndpoint(b.pods[0], v.endpointOf(b.pods[0], b.ipv6))
			b.pods = b.pods[1:]
		}
	}

	mine := func(sl *managedSlice) bool { return sl.ipv6 == b.ipv6 && sl.portsKey == b.ports.key }
	var open []*managedSlice
	for _, sl := range v.slices {
		if mine(sl) && sl.draft != nil && len(sl.pods) > 0 && len(sl.pods) < limit {
			open = append(open, sl)
		}
	}

	slices.SortStableFunc(open, func(a, b *managedSlice) int { return cmp.Compare(len(b.pods), len(a.pods)) })
	for _, sl := range open {
		fill(sl)
	}

	for len(b.pods) > 0 {
		var to *managedSlice
		if len(b.pods) < limit {
			for _, sl := range v.slices {
				if mine(sl) && sl.draft == nil && len(sl.pods)+len(b.pods) <= limit &&
					(to == nil || len(sl.pods) > len(to.pods)) {
					to = sl
				}
			}
		}

		if to == nil { // reuse a slice that would be deleted: one write instead of two
			to = v.findEmptySlice(b.ipv6)
		}
		if to == nil {
			to = t.newManagedSlice(sp, v, b.ipv6)
		}

		s := to.editDraft()
		if to.portsKey != b.ports.key {
			to.portsKey, s.Ports = b.ports.key, b.ports.list
		}

		s.Endpoints = slices.Grow(s.Endpoints, min(len(b.pods), limit-len(to.pods)))
		fill(to)
	}
}

func (v *service) findEmptySlice(ipv6 bool) *managedSlice {
	for _, sl := range v.slices {
		if sl.ipv6 == ipv6 && len(sl.pods) == 0 {
			return sl
		}
	}
	return nil
}

// reconcilePlaceholders deletes empty slices, except that a family without endpoints keeps or gets one placeholder
// without ports.
func (t *Tracker) reconcilePlaceholders(sp *namespace, v *service) {
	var full [2]bool
	for _, sl := range v.slices {
		if len(sl.pods) > 0 {
			full[boolToInt(sl.ipv6)] = true
		}
	}

	need := [2]bool{}
	if v.hasSelector {
		need = [2]bool{v.family[0] && !full[0], v.family[1] && !full[1]}
		if v.anyFamily && !full[0] && !full[1] {
			// IPv4, unless only an IPv6 slice exists.
			f := boolToInt(v.findEmptySlice(true) != nil && v.findEmptySlice(false) == nil)
			need[f] = true
		}
	}

	var placeholder [2]*managedSlice
	for f, n := range need {
		if !n {
			continue
		}

		for _, sl := range v.slices { // prefer an existing placeholder
			if boolToInt(sl.ipv6) == f && len(sl.pods) == 0 && sl.portsKey == "" && sl.draft == nil {
				placeholder[f] = sl
			}
		}

		if placeholder[f] == nil {
			placeholder[f] = v.findEmptySlice(f == 1)
		}
		if placeholder[f] == nil {
			placeholder[f] = t.newManagedSlice(sp, v, f == 1)
		}

		if sl := placeholder[f]; sl.portsKey != "" {
			sl.portsKey, sl.editDraft().Ports = "", nil
		}
	}

	v.slices = slices.DeleteFunc(v.slices, func(sl *managedSlice) bool {
		if len(sl.pods) > 0 || placeholder[boolToInt(sl.ipv6)] == sl {
			return false
		}
		t.deleteManagedSlice(sp, sl)
		return true
	})
}

// publishChanges publishes the drafts, and the service if it has changed. before is its previous number of endpoints.
func (t *Tracker) publishChanges(sp *namespace, v *service, before int) {
	changed, after := v.dirty, 0
	for _, sl := range v.slices {
		after += len(sl.pods)
		if sl.draft != nil || !sl.inWatch {
			t.publishSlice(sl)
			changed = true
		}
	}

	t.stats.Endpoints += after - before
	if changed || after != before { // a deleted slice shows only in the number of endpoints
		v.dirty = false
		t.publishService(sp, v)
	}
}

func (t *Tracker) publishSlice(sl *managedSlice) {
	if sl.draft != nil {
		sl.published, sl.draft = sl.draft, nil
		t.stats.SliceWrites++
	}
	sl.inWatch = true
	t.slices.Put(sl.published.Key(), *sl.published, 0)
}

func (t *Tracker) publishService(sp *namespace, v *service) {
	var listed []*clusterparts.EndpointSlice
	if v.ExternalName == "" {
		manual := sp.manualByService[v.Name]
		listed = make([]*clusterparts.EndpointSlice, 0, len(v.slices)+len(manual))
		for i, sl := range v.slices {
			sl.listIndex, listed = i, append(listed, sl.published)
		}
		listed = append(listed, manual...)
	}

	t.publishWithSlices(v, listed)
}

func (t *Tracker) publishWithSlices(v *service, listed []*clusterparts.EndpointSlice) {
	out := v.Service
	out.Slices, v.listed = t.avoidSuspects(v, listed), listed
	t.services.Put(out.Key(), out, 0)
}

func (t *Tracker) republishService(sp *namespace, name string) {
	if v := sp.services[name]; v != nil && t.isPublished(sp) {
		v.dirty = true
		t.reconcileSlices(sp, v, nil)
	}
}

func (t *Tracker) newManagedSlice(sp *namespace, v *service, ipv6 bool) *managedSlice {
	sl := &managedSlice{service: v, ipv6: ipv6}
	sl.draft = &clusterparts.EndpointSlice{Namespace: v.Namespace, Name: t.generateSliceName(sp, v), Service: v.Name,
		Labels: v.labels, ManagedBy: t.cfg.ManagedBy, IPv6: ipv6}
	sp.sliceNames[sl.draft.Name] = struct{}{}
	v.slices = append(v.slices, sl)
	t.stats.Slices++
	return sl
}

func (t *Tracker) deleteManagedSlice(sp *namespace, sl *managedSlice) {
	name := sl.latestVersion().Name
	delete(sp.sliceNames, name)
	t.stats.Slices--
	t.stats.Endpoints -= len(sl.pods)
	if sl.published != nil {
		t.stats.SliceWrites++
		t.slices.Delete(sl.published.Key(), 0)
	}
}

// generateSliceName generates a name as Kubernetes does, the service's name with a random-looking suffix, but
// deterministically.
func (t *Tracker) generateSliceName(sp *namespace, v *service) string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	for {
		h := fnv.New64a()
		h.Write([]byte(v.Namespace + "/" + v.Name + "/" + strconv.FormatUint(v.nameCounter, 10)))
		v.nameCounter++

		x := h.Sum64()
		end := make([]byte, 5)
		for i := range end {
			end[i] = letters[x%uint64(len(letters))]
			x /= uint64(len(letters))
		}

		name := v.Name + "-" + string(end)
		_, ours := sp.sliceNames[name]
		if !ours && sp.manual[name] == nil {
			return name
		}
	}
}

// resolvePorts resolves a service's target ports on a pod, omitting named ports that the pod lacks. p may be nil if no
// port is named.
func resolvePorts(ports []clusterparts.ServicePort, p *pod) portSet {
	s := portSet{list: make([]clusterparts.EndpointPort, 0, len(ports))}
	for _, sp := range ports {
		e := clusterparts.EndpointPort{
			Name:        sp.Name,
			Protocol:    cmp.Or(sp.Protocol, clusterparts.TCP),
			Port:        sp.TargetPort,
			AppProtocol: sp.AppProtocol,
		}

		if e.Port == 0 {
			e.Port = sp.Port
			if sp.TargetName != "" {
				e.Port = 0
				for _, pp := range p.containerPorts() {
					if pp.Name == sp.TargetName && cmp.Or(pp.Protocol, clusterparts.TCP) == e.Protocol {
						e.Port = pp.Port
						break
					}
				}

				if e.Port == 0 {
					continue
				}
			}
		}

		s.list = append(s.list, e)
	}

	s.key = portSetKey(s.list)
	return s
}

// portSetKey ignores the order of the ports, so that reordering them rewrites no slice.
func portSetKey(ports []clusterparts.EndpointPort) string {
	if len(ports) == 0 {
		return ""
	}

	l := make([]string, len(ports))
	for i, p := range ports {
		l[i] = p.Name + " " + string(cmp.Or(p.Protocol, clusterparts.TCP)) + " " + strconv.Itoa(int(p.Port)) + " " +
			p.AppProtocol
	}

	slices.Sort(l)
	return strings.Join(l, "\n")
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
