package scheduler

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Volume is a PersistentVolume.
type Volume struct {
	Name  string
	Class string
	// Driver is the name of the CSI driver. The volume counts against the node resource AttachLimit + Driver. An empty
	// Driver means no limit.
	Driver   string
	Capacity int64      // bytes
	Modes    []string   // access modes, such as ReadWriteOnce
	Nodes    []NodeTerm // node affinity: one term must match; empty: any node
	// Zones holds the zone and region labels that a node must match, unless the node has none of these labels. "__"
	// separates values.
	Zones  clusterparts.Labels
	Claim  string              // namespace/name of the claim that it is bound to; empty: available
	Labels clusterparts.Labels // for Claim.Selector
}

// Claim is a PersistentVolumeClaim.
type Claim struct {
	Namespace, Name string
	Class           string
	Request         int64    // bytes
	Modes           []string // access modes; see ReadWriteOncePod
	Volume          string   // the volume that it is bound to; empty: unbound
	// Selector limits the available volumes to the volumes with these labels; no volume is provisioned for such a
	// claim. nil means no limit.
	Selector *clusterparts.Selector
}

// StorageClass says when claims are bound and how their volumes are provisioned.
type StorageClass struct {
	Name   string
	Late   bool       // WaitForFirstConsumer; if false (Immediate), pods wait until the claim is bound
	Driver string     // the provisioner; empty: no dynamic provisioning
	Nodes  []NodeTerm // allowedTopologies; empty: any node
}

// ReadWriteOncePod is the access mode of a claim that only one pod in the cluster can use at a time.
const ReadWriteOncePod = "ReadWriteOncePod"

// AttachLimit, followed by a CSI driver's name, is the node resource that limits the driver's attached volumes.
const AttachLimit = "attachable-volumes-csi-"

// VolumeChoice is the binding chosen for a claim when its first pod is placed. The State assumes the binding as long as
// a bound pod uses the claim, or until the claim itself names a volume.
type VolumeChoice struct {
	Claim, Node string
	Volume      string // empty: a volume must be provisioned for the node
}

// Key returns the volume's name.
func (v Volume) Key() string { return v.Name }

// Key returns namespace/name.
func (c Claim) Key() string { return c.Namespace + "/" + c.Name }

// Key returns the class's name.
func (c StorageClass) Key() string { return c.Name }

// SetVolume adds or replaces a volume. An invalid volume is rejected with joined [*clusterparts.FieldError].
func (s *State) SetVolume(new Volume) error {
	c := newValidator("PersistentVolume " + new.Name)
	c.checkNameSyntax("metadata.name", new.Name, manifest.DNSSubdomain)
	c.checkByteSize("spec.capacity[storage]", new.Capacity)
	if new.Claim != "" && ParseRef(new.Claim).Name == "" {
		c.Addf("spec.claimRef", "%q is not namespace/name", new.Claim)
	}

	new.Modes, new.Labels = slices.Clone(new.Modes), maps.Clone(new.Labels)
	affinity := c.compileVolumeAffinity("spec.nodeAffinity.required.nodeSelectorTerms", new.Nodes)
	v := &volumeInfo{new, affinity, map[string][]string{}}
	for key, zones := range new.Zones {
		v.zones[key] = strings.Split(zones, "__")
	}
	v.Nodes, v.Zones = nil, nil // they are compiled, and belong to the caller

	return s.applyIfValid(c.Err(), volumeMutation(new.Key(), v))
}

// RequireClaims makes every pod wait until its Claims exist. Until then, or until the first claim is set, a State
// ignores Pod.Claims. Call it if the State will be told of all claims, of which there may be none yet.
func (s *State) RequireClaims() {
	s.lockForWrite()
	defer s.mu.Unlock()
	if s.claimsRequired {
		return
	}

	s.applyMutation(&valueMutation[bool]{true, func(s *sharedState, required bool) bool {
		s.claimsRequired = required
		s.refreshClaimUsers(keysInOrder(s.claimUsers))
		return !required
	}})
}

// SetClaim adds or replaces a claim. An invalid claim is rejected with joined [*clusterparts.FieldError]. A valid one
// implies [State.RequireClaims], also after it is deleted.
func (s *State) SetClaim(new Claim) error {
	c := newValidator("PersistentVolumeClaim " + new.Key())
	c.checkNameSyntax("metadata.namespace", new.Namespace, manifest.DNSLabel)
	c.checkNameSyntax("metadata.name", new.Name, manifest.DNSSubdomain)
	c.checkByteSize("spec.resources.requests[storage]", new.Request)
	err := c.Err()
	if err == nil {
		s.RequireClaims()
	}

	new.Modes, new.Selector = slices.Clone(new.Modes), cloneSelector(new.Selector)
	return s.applyIfValid(err, claimMutation(new.Key(), &claimInfo{new, new.Key()}))
}

// SetStorageClass adds or replaces a class. An invalid class is rejected with joined [*clusterparts.FieldError].
func (s *State) SetStorageClass(new StorageClass) error {
	c := newValidator("StorageClass " + new.Name)
	c.checkNameSyntax("metadata.name", new.Name, manifest.DNSSubdomain)
	v := &storageClassInfo{new, c.compileVolumeAffinity("allowedTopologies", new.Nodes)}
	v.Nodes = nil // they are compiled, and belong to the caller
	return s.applyIfValid(c.Err(), storageClassMutation(new.Key(), v))
}

func (c *validator) compileVolumeAffinity(path string, terms []NodeTerm) (w volumeAffinity) {
	for _, t := range terms {
		c.checkNodeTerm(path, t)
		t = t.clone()
		w.addTerm(t.Labels, t.Names)
	}
	return w
}

// DeleteVolume removes a volume. An unknown name is not an error.
func (s *State) DeleteVolume(name string) error {
	return s.applyIf(func() bool { return s.binder.volumes[name] != nil }, volumeMutation(name, nil))
}

// DeleteClaim removes a claim by its Key. An unknown key is not an error.
func (s *State) DeleteClaim(key string) error {
	return s.applyIf(func() bool { return s.binder.claims[key] != nil }, claimMutation(key, nil))
}

// DeleteStorageClass removes a class. An unknown name is not an error.
func (s *State) DeleteStorageClass(name string) error {
	return s.applyIf(func() bool { return s.binder.classes[name] != nil }, storageClassMutation(name, nil))
}

// volumeMutation sets a volume, or deletes it if v is nil.
func volumeMutation(name string, v *volumeInfo) mutation {
	return &valueMutation[*volumeInfo]{v, func(s *sharedState, v *volumeInfo) *volumeInfo {
		old := s.binder.swapVolume(name, v)
		s.refreshClaimUsers(s.binder.claimsByVolume[name])
		return old
	}}
}

// claimMutation sets a claim, or deletes it if c is nil.
func claimMutation(key string, c *claimInfo) mutation {
	return &valueMutation[*claimInfo]{c, func(s *sharedState, c *claimInfo) *claimInfo {
		old := s.binder.swapClaim(key, c)
		s.refreshClaimUsers([]string{key})
		return old
	}}
}

// storageClassMutation sets a class, or deletes it if c is nil.
func storageClassMutation(name string, c *storageClassInfo) mutation {
	return &valueMutation[*storageClassInfo]{c, func(s *sharedState, c *storageClassInfo) *storageClassInfo {
		old := swapEntry(s.binder.classes, name, c)
		s.refreshClaimUsers(s.unboundClaimsOfClass(name))
		return old
	}}
}

// unboundClaimsOfClass returns the keys of those that some pod uses.
func (s *sharedState) unboundClaimsOfClass(class string) (keys []string) {
	for key := range s.claimUsers {
		if c := s.binder.claims[key]; c != nil && c.Class == class && c.Volume == "" {
			keys = append(keys, key)
		}
	}
	return keys
}

// releaseAssumedVolumes drops and returns the assumed bindings of p's claims, except those that another bound pod uses.
func (s *sharedState) releaseAssumedVolumes(p *engine.Pod) (back []VolumeChoice) {
	for _, name := range compiledSpecOf(p.Spec).pod.Claims {
		key, used := p.Labels.Namespace+"/"+name, false
		for ref := range s.claimUsers[key] {
			o := s.lookupPod(ref)
			used = used || o != p && o.Node != "" && !o.Finished
		}

		if c, isAssumed := s.binder.assumed[key]; isAssumed && !used {
			back = append(back, c)
		}
	}

	s.binder.forgetBindings(back)
	return back
}

// claimGeneration changes whenever a claim, its volume or its class does. It is part of the spec key of the claim's
// pods.
func (s *sharedState) claimGeneration(claim string) int64 {
	if s.claimGenerations[claim] == 0 {
		s.lastClaimGeneration++
		s.claimGenerations[claim] = s.lastClaimGeneration
	}
	return s.claimGenerations[claim]
}

// dropUnusedClaims removes the index entries of a deleted pod's claims, unless another pod uses them.
func (s *sharedState) dropUnusedClaims(p *engine.Pod) {
	for _, name := range compiledSpecOf(p.Spec).pod.Claims {
		if key := p.Labels.Namespace + "/" + name; len(s.claimUsers[key]) == 0 {
			delete(s.claimUsers, key)
			delete(s.claimGenerations, key)
		}
	}
}

// refreshClaimUsers gives the pods that use these claims a new spec, with the claims resolved again.
func (s *sharedState) refreshClaimUsers(claims []string) {
	s.eng.Events.ClusterChanged = true // even without claims: a new volume may suit any unbound one
	for _, key := range claims {
		delete(s.claimGenerations, key)
		for ref := range maps.Clone(s.claimUsers[key]) {
			next := *s.lookupPod(ref)
			v := exportPod(&next)
			next.Template = s.internTemplate(&v)
			(&podMutation{ref: ref, pod: &next}).swapInto(s)
		}
	}
}

// chooseVolumes returns the bindings for a pod's unbound claims on a feasible node.
func (s *sharedState) chooseVolumes(tmpl engine.Template, n *engine.Node) (all []VolumeChoice) {
	if need := compiledSpecOf(tmpl.Spec).volumes; need != nil {
		all, _ = need.findBindings(n.Static.(staticFilter), nil) //nolint:errcheck // always a staticFilter
	}
	return all
}
