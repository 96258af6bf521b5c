package scheduler

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// volumeInfo is a Volume prepared for matching.
type volumeInfo struct {
	Volume
	affinity volumeAffinity
	zones    map[string][]string // by node label: the allowed values
}

func (v *volumeInfo) compareBySize(o *volumeInfo) int {
	return cmp.Or(cmp.Compare(v.Capacity, o.Capacity), cmp.Compare(v.Name, o.Name))
}

// claimInfo is a Claim prepared for matching.
type claimInfo struct {
	Claim
	key string
}

// storageClassInfo is a StorageClass prepared for matching.
type storageClassInfo struct {
	StorageClass
	affinity volumeAffinity
}

// volumeBinder matches claims to volumes, like kube-scheduler's VolumeBinding plugin. Its choices are assumed bindings:
// they are stored beside the claims and volumes, which belong to the user, and are dropped if the pod cannot be bound.
type volumeBinder struct {
	volumes map[string]*volumeInfo // changed by swapVolume
	claims  map[string]*claimInfo  // changed by swapClaim
	classes map[string]*storageClassInfo

	available      map[string]volumesByLabel // by class: volumes that any claim may get
	preBound       map[string][]*volumeInfo  // by claim: volumes reserved for it
	claimsByVolume map[string][]string       // the keys of the claims that name it
	assumed        map[string]VolumeChoice   // by claim
	assumedClaimOf map[string]string         // by volume
}

func newVolumeBinder() *volumeBinder {
	return &volumeBinder{
		volumes:        map[string]*volumeInfo{},
		claims:         map[string]*claimInfo{},
		classes:        map[string]*storageClassInfo{},
		available:      map[string]volumesByLabel{},
		preBound:       map[string][]*volumeInfo{},
		claimsByVolume: map[string][]string{},
		assumed:        map[string]VolumeChoice{},
		assumedClaimOf: map[string]string{},
	}
}

// volumesByLabel indexes volumes, smallest first, by a label that their nodes must have, so that a node's local volumes
// are found quickly. The zero key holds the volumes that require no particular label.
type volumesByLabel map[nodeLabel][]*volumeInfo

// swapVolume sets a volume, or deletes it if v is nil, and returns the old one.
func (b *volumeBinder) swapVolume(name string, v *volumeInfo) (old *volumeInfo) {
	old = swapEntry(b.volumes, name, v)
	if old != nil {
		b.indexVolume(old, false)
	}
	if v != nil {
		b.indexVolume(v, true)
	}
	return old
}

// indexVolume adds a volume to preBound or available, or removes it.
func (b *volumeBinder) indexVolume(v *volumeInfo, add bool) {
	if v.Claim != "" {
		updateSortedList(b.preBound, v.Claim, v, (*volumeInfo).compareBySize, add)
		return
	}

	if b.available[v.Class] == nil {
		b.available[v.Class] = volumesByLabel{}
	}
	for _, l := range v.affinity.indexLabels() {
		updateSortedList(b.available[v.Class], l, v, (*volumeInfo).compareBySize, add)
	}
	if len(b.available[v.Class]) == 0 {
		delete(b.available, v.Class)
	}
}

// swapClaim sets a claim, or deletes it if c is nil, and returns the old one.
func (b *volumeBinder) swapClaim(key string, c *claimInfo) (old *claimInfo) {
	old = swapEntry(b.claims, key, c)
	if old != nil && old.Volume != "" {
		updateSortedList(b.claimsByVolume, old.Volume, key, cmp.Compare, false)
	}
	if c != nil && c.Volume != "" {
		updateSortedList(b.claimsByVolume, c.Volume, key, cmp.Compare, true)
	}
	return old
}

// updateSortedList adds v to the list of a key, or removes it from there. It leaves no empty list.
func updateSortedList[K comparable, V any](lists map[K][]V, key K, v V, compare func(a, b V) int, add bool) {
	l := lists[key]
	i, _ := slices.BinarySearchFunc(l, v, compare)
	switch {
	case add:
		lists[key] = slices.Insert(l, i, v)
	case len(l) == 1:
		delete(lists, key)
	default:
		lists[key] = slices.Delete(l, i, i+1)
	}
}

// assumeBindings reserves the chosen volumes for their claims until forgetBindings.
func (b *volumeBinder) assumeBindings(choices []VolumeChoice) {
	for _, c := range choices {
		b.assumed[c.Claim] = c
		if c.Volume != "" {
			b.assumedClaimOf[c.Volume] = c.Claim
		}
	}
}

// forgetBindings drops the assumed bindings of the choices' claims.
func (b *volumeBinder) forgetBindings(choices []VolumeChoice) {
	for _, c := range choices {
		if volume := b.assumed[c.Claim].Volume; b.assumedClaimOf[volume] == c.Claim {
			delete(b.assumedClaimOf, volume)
		}
		delete(b.assumed, c.Claim)
	}
}

// findMatchingVolume returns the smallest volume that satisfies a claim on a node, or nil. Pre-bound volumes come
// first.
func (b *volumeBinder) findMatchingVolume(c *claimInfo, node staticFilter, suits func(string) bool) (best *volumeInfo) {
	search := func(l []*volumeInfo) {
		i, _ := slices.BinarySearchFunc(l, c.Request, func(v *volumeInfo, least int64) int {
			return cmp.Compare(v.Capacity, least)
		})

		for _, v := range l[i:] {
			if best != nil && v.compareBySize(best) >= 0 {
				return
			}

			if v.Class == c.Class && !b.isVolumeAssumed(v.Name) && v.affinity.matchesNode(node) &&
				(c.Selector == nil || v.Claim != "" || c.Selector.Matches(v.Labels)) && suits(v.Name) &&
				!slices.ContainsFunc(c.Modes, func(m string) bool { return !slices.Contains(v.Modes, m) }) {
				best = v
				return
			}
		}
	}

	search(b.preBound[c.key])
	if best != nil {
		return best
	}

	st := b.available[c.Class]
	anywhere := st[nodeLabel{}]
	search(anywhere)
	if len(st) > min(len(anywhere), 1) { // some volume requires a label
		for key, value := range node.Labels {
			search(st[nodeLabel{key, value}])
		}
	}

	return best
}

// isVolumeAssumed reports whether a volume is reserved for a claim that is not known to be bound elsewhere. A claim may
// name its volume before the volume names the claim.
func (b *volumeBinder) isVolumeAssumed(volume string) bool {
	claim, taken := b.assumedClaimOf[volume]
	c := b.claims[claim]
	return taken && (c == nil || c.Volume == "" || c.Volume == volume)
}

// podVolumes is what a pod's claims require of its node.
type podVolumes struct {
	binder        *volumeBinder
	missingVolume string        // a volume that a claim is bound to, and that does not exist
	bound         []*volumeInfo // volumes of the bound claims
	unbound       []*claimInfo  // WaitForFirstConsumer claims, smallest first
}

// resolveClaims looks up a pod's claims. limit returns the resource ID of a driver's attach limit. refusal is set if
// the claims rule out every node.
func (b *volumeBinder) resolveClaims(
	namespace string, claims []string, limit func(driver string) int,
) (n *podVolumes, attachments []engine.Attachment, refusal engine.Refusal) {
	n = &podVolumes{binder: b}
	for i, name := range claims {
		c, a := b.claims[namespace+"/"+name], engine.Attachment{ID: namespace + "/" + name}
		driver := ""
		switch {
		case c == nil:
			if refusal.Filter != engine.FilterClaim {
				refusal = engine.Refusal{Filter: engine.FilterClaim, Detail: name}
			}
		case c.Volume != "":
			if v := b.volumes[c.Volume]; v != nil {
				n.bound, driver, a.ID = append(n.bound, v), v.Driver, v.Name
			} else {
				n.missingVolume = cmp.Or(n.missingVolume, c.Volume)
			}
		case b.classes[c.Class] == nil || !b.classes[c.Class].Late:
			if class := b.classes[c.Class]; class != nil {
				driver = class.Driver
			}
			refusal = cmp.Or(refusal, engine.Refusal{
				Filter: engine.FilterVolume,
				Detail: "claim " + name + " has no volume yet",
			})
		default:
			n.unbound, driver = append(n.unbound, c), b.classes[c.Class].Driver
		}

		a.SinglePod = c != nil && slices.Contains(c.Modes, ReadWriteOncePod)
		a.IsUnbound = c == nil || c.Volume == ""
		if driver != "" {
			a.LimitResource = limit(driver)
		}
		if !slices.Contains(claims[:i], name) {
			attachments = append(attachments, a)
		}
	}

	slices.SortStableFunc(n.unbound, func(a, b *claimInfo) int { return cmp.Compare(a.Request, b.Request) })
	return n, attachments, refusal
}

// checkNodeAccess returns why a node cannot provide the volumes, or the zero value.
func (n *podVolumes) checkNodeAccess(node staticFilter) engine.Refusal {
	refuse := func(filter, detail string) engine.Refusal { return engine.Refusal{Filter: filter, Detail: detail} }
	if n.missingVolume != "" {
		return refuse(engine.FilterVolume, "volume "+n.missingVolume+" is not there")
	}

	for _, v := range n.bound {
		if !v.affinity.matchesNode(node) {
			return refuse(engine.FilterVolume, "volume "+v.Name+" is elsewhere")
		}
	}

	if _, missing := n.findBindings(node, nil); missing != "" {
		return refuse(engine.FilterVolume, "no volume for claim "+missing)
	}

	for _, v := range n.bound {
		some, wrong := false, false
		for key, zones := range v.zones {
			zone, has := node.Labels[key]
			some, wrong = some || has, wrong || !slices.Contains(zones, zone)
		}
		if some && wrong {
			return refuse(engine.FilterZone, v.Name)
		}
	}

	return engine.Refusal{}
}

// findBindings chooses, for every unbound claim, the smallest matching volume or else dynamic provisioning. A claim
// with an assumed binding keeps it; if its volume is still to be provisioned, only the node chosen then is feasible.
// A new choice also suits the claim's users in m, if any. missing names a claim that cannot be satisfied.
func (n *podVolumes) findBindings(node staticFilter, m *volumeMatching) (all []VolumeChoice, missing string) {
	for _, c := range n.unbound {
		if g, assumed := n.binder.assumed[c.key]; assumed {
			if !n.binder.reaches(node, g) {
				return nil, c.Name
			}
			continue
		}

		suits := func(volume string) bool {
			isTaken := func(o VolumeChoice) bool { return volume != "" && o.Volume == volume }
			return !slices.ContainsFunc(all, isTaken) && !m.isOutOfReach(VolumeChoice{c.key, node.Name, volume})
		}
		v, class := n.binder.findMatchingVolume(c, node, suits), n.binder.classes[c.Class]
		switch {
		case v != nil:
			all = append(all, VolumeChoice{c.key, node.Name, v.Name})
		case c.Selector == nil && class != nil && class.Driver != "" && class.affinity.matchesNode(node) && suits(""):
			all = append(all, VolumeChoice{c.key, node.Name, ""})
		default:
			return nil, c.Name
		}
	}

	return all, ""
}

// reaches reports whether a node can use a choice.
func (b *volumeBinder) reaches(node staticFilter, c VolumeChoice) bool {
	v := b.volumes[c.Volume]
	return c.Volume == "" && c.Node == node.Name || v != nil && v.affinity.matchesNode(node)
}

// volumeAffinity selects the nodes that can reach a volume. The zero value selects all nodes.
type volumeAffinity struct {
	terms       []kube.NodeMatcher
	anyOfLabels []nodeLabel // every matching node has one of these
	unindexed   bool        // some term requires no particular label value
}

type nodeLabel struct{ key, value string }

// addTerm adds a valid term. Terms are ORed.
func (w *volumeAffinity) addTerm(labels, names []clusterparts.Requirement) {
	t, _ := kube.NewNodeMatcher(labels, names)
	w.terms = append(w.terms, t)
	i := slices.IndexFunc(labels, func(r clusterparts.Requirement) bool { return r.Operator == clusterparts.OpIn })
	if i < 0 {
		w.unindexed = true
		return
	}

	for _, v := range labels[i].Values {
		if l := (nodeLabel{labels[i].Key, v}); !slices.Contains(w.anyOfLabels, l) {
			w.anyOfLabels = append(w.anyOfLabels, l)
		}
	}
}

func (w *volumeAffinity) matchesNode(node staticFilter) bool {
	matches := func(t kube.NodeMatcher) bool { return t.Matches(node.Name, node.Labels) }
	return len(w.terms) == 0 || slices.ContainsFunc(w.terms, matches)
}

// indexLabels returns the keys under which the volume is stored in a volumesByLabel.
func (w *volumeAffinity) indexLabels() []nodeLabel {
	if w.unindexed || len(w.terms) == 0 {
		return []nodeLabel{{}}
	}
	return w.anyOfLabels
}
