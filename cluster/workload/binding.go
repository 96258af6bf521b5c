package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/scheduler"
)

// binding is what an unbound claim gets now. With none of volume, provision, asks and obstacle it waits for its first
// pod.
type binding struct {
	class     StorageClass // the claim's, or what stands in for one without a row
	hasRow    bool
	named     string // the claim's Class
	volume    string // one that exists
	provision bool   // a new one of the class
	asks      bool   // the external provisioner of the class for one
	obstacle  string // why it can get none
	selected  string // the claim's SelectedNode
	promised  bool   // the claim's New
	policy    ReclaimPolicy
}

// reachesNode reports whether one of the terms, if there are any, selects the node that a pod is being placed on.
type reachesNode func([]scheduler.NodeTerm) bool

// planBinding decides for an unbound claim. classes are sorted by name. reaches is nil while no pod is being placed.
func planBinding(c Claim, classes []StorageClass, volumes []PersistentVolume, reaches reachesNode) (b binding) {
	b.class, b.hasRow = findClassOf(c, classes)
	b.named = c.Class
	b.selected = c.Status.SelectedNode
	b.promised = c.Status.New
	b.policy = c.Status.ReclaimPolicy

	isCopy := b.class.IsExternal() && c.Other == otherDataSource && c.Source != DataSource{}
	if c.Other != "" && !isCopy {
		b.obstacle = "it asks for " + c.Other + ", which is not supported"
		return b
	}

	i := slices.IndexFunc(volumes, func(v PersistentVolume) bool {
		return v.Name == c.Volume || c.Volume == "" && v.Claim == c.Key() && v.Status.Phase == VolumeAvailable
	})

	isSelected := b.class.IsExternal() && !b.class.Immediate && b.selected != ""
	switch {
	case i >= 0:
		if why := describeMisfit(c, volumes[i]); why != "" {
			b.obstacle = "the volume " + volumes[i].Name + " " + why
		} else {
			b.volume = volumes[i].Name
		}
		return b
	case c.Volume != "":
		b.obstacle = "the volume " + c.Volume + " does not exist"
		return b
	case reaches == nil && !b.class.Immediate && !isSelected:
		return b
	}

	within := reaches
	if b.class.Immediate { // a pod that is placed before the binder has acted must go where the volume is
		within = nil
	}

	if !isCopy && !isSelected && !b.promised && !b.lacksDefault() {
		b.volume = findSmallestVolume(c, b.class.Name, volumes, within)
	}
	if b.volume != "" {
		return b
	}

	b.obstacle = b.describeLack(c)
	if b.obstacle != "" {
		return b
	}

	if reaches != nil && !reaches(b.class.ForScheduler().Nodes) {
		b.obstacle = "the class " + b.class.Name + " makes no volumes on this node"
		return b
	}

	b.asks = b.class.IsExternal()
	b.provision = !b.asks && (reaches != nil || b.class.isCSI())
	return b
}

// findClassOf returns the class that gives an unbound claim its storage.
func findClassOf(c Claim, classes []StorageClass) (_ StorageClass, hasRow bool) {
	class, hasRow := findClass(c.Class, classes)

	// The API shows a claim with a promise as bound, so it keeps its directory whichever classes come or go.
	// stored: v0.7.0. That release and earlier ones promised a directory also for NoClass and for a missing class.
	isMissing := !hasRow && class.Provisioner == NoProvisioner
	if c.Status.New && (c.Status.Class == "" || isMissing) {
		name := strings.TrimPrefix(cmp.Or(c.Class, schema.DirectoryClass), NoClass)
		return StorageClass{Name: name, Immediate: true}, false
	}

	return class, hasRow
}

// findClass returns the default class for "". What stands in for a class that does not exist makes no volumes.
func findClass(name string, classes []StorageClass) (_ StorageClass, hasRow bool) {
	i := slices.IndexFunc(classes, func(c StorageClass) bool { return c.Name == name || name == "" && c.Default })
	if i >= 0 {
		return classes[i], true
	}

	// A row that replaces the built-in default says for itself whether it is the default.
	isReplaced := slices.ContainsFunc(classes, func(c StorageClass) bool { return c.Name == schema.DirectoryClass })
	switch {
	case name == schema.DirectoryClass || name == "" && !isReplaced:
		return StorageClass{Name: schema.DirectoryClass, Immediate: true}, false
	case name == schema.LocalPathClass:
		return StorageClass{Name: name, Immediate: true}, false
	case name == SizedClass:
		return StorageClass{Name: name, Provisioner: LoopDriver, Immediate: true, Expandable: true}, false
	}

	return StorageClass{Name: strings.TrimPrefix(name, NoClass), Provisioner: NoProvisioner, Immediate: true}, false
}

// lacksDefault reports whether the claim names no class, and the cluster has no default.
func (b binding) lacksDefault() bool { return b.named == "" && b.class.Name == "" }

// describeMisfit returns "" if a claim can have a volume that is meant for it. The class counts only if the claim names
// one.
func describeMisfit(c Claim, v PersistentVolume) string {
	s := v.Status
	isAskedBack := s.Phase == VolumeReleased && s.Claim == c.Key() && c.Volume == v.Name && len(s.Attachments) == 0 &&
		!s.Removed && !(v.IsExternal() && v.DeleteWithClaim) // its provisioner is deleting that one
	switch {
	case s.Phase != VolumeAvailable && !isAskedBack:
		return fmt.Sprintf("is %s, for the claim %s", s.Phase, s.Claim)
	case v.Claim != "" && v.Claim != c.Key():
		return "is reserved for the claim " + v.Claim
	case v.Size < c.Size:
		return fmt.Sprintf("has only %d bytes", v.Size)
	case c.Modes.orDefault()&^v.Modes.offered() != 0:
		return "has only the access modes " + v.Modes.String()
	case v.Other == otherBlockDevice:
		return "is a block device, which is not supported"
	case v.Claim == "" && c.Class != "" && c.Class != cmp.Or(v.Class, NoClass):
		return fmt.Sprintf("has the class %q", v.Class)
	}

	return ""
}

func findSmallestVolume(c Claim, class string, volumes []PersistentVolume, reaches reachesNode) string {
	selector, _ := clusterparts.ParseSelector(c.Selector) // the claim is valid
	var best PersistentVolume
	for _, v := range volumes {
		isBetter := best.Name == "" || cmp.Or(cmp.Compare(v.Size, best.Size), cmp.Compare(v.Name, best.Name)) < 0
		if !isBetter || v.Status.Phase != VolumeAvailable || v.Class != class {
			continue
		}

		fits := describeMisfit(c, v) == "" && selector.Matches(v.Labels)
		if fits && (reaches == nil || reaches(v.ForScheduler().Nodes)) {
			best = v
		}
	}

	return best.Name
}

// describeLack returns why no volume is made for a claim that none fits, or "". It advises no other class, since
// that of a claim, and that of a StatefulSet's template, cannot be changed through the API.
func (b binding) describeLack(c Claim) string {
	switch driver := b.class.driver(); {
	case b.lacksDefault():
		return "it names no class, and no class is the default; make one the default"
	case c.Selector != "":
		return fmt.Sprintf("no available volume of the class %q fits it and matches its selector", b.class.Name)
	case b.class.Provisioner == NoProvisioner && b.named == NoClass:
		return "no available volume without a class fits it; create one"
	case b.class.Provisioner == NoProvisioner && !b.hasRow:
		return fmt.Sprintf("no available volume of the class %q fits it, and that class does not exist; create "+
			"a volume or the class (the provisioner %s makes directories)", b.class.Name, DirectoryDriver)
	case b.class.Provisioner == NoProvisioner:
		return fmt.Sprintf("no available volume of the class %q fits it", b.class.Name)
	case b.class.IsExternal():
	case driver == "":
		return fmt.Sprintf("the class %s has the provisioner %s, which is no CSI driver",
			b.class.Name, b.class.Provisioner)
	case c.Size > maxVolumeSize:
		return fmt.Sprintf("a volume has at most %d bytes", int64(maxVolumeSize))
	case c.Size == 0 && driver != DirectoryDriver:
		return "the class " + b.class.Name + " needs a size"
	}

	return ""
}

// lacksOnlyNode reports whether a class asks for a volume at once, and its built-in driver needs a node for that.
func (b binding) lacksOnlyNode() bool {
	return b.hasRow && b.class.Immediate && b.awaitsNode()
}

// isPlainDirectory reports whether what is provisioned needs no row of its own.
func (b binding) isPlainDirectory() bool {
	return b.class.driver() == DirectoryDriver && !b.class.Retain
}

// newVolume returns what is provisioned. node is "" if no pod is being placed.
func (b binding) newVolume(name string, c Claim, node string) PersistentVolume {
	v := PersistentVolume{
		Name:            name,
		Class:           b.class.Name,
		Size:            max(c.Size, 1),
		Modes:           c.Modes,
		Claim:           c.Key(),
		DeleteWithClaim: !c.retains(b.class),
		Node:            node,
		Driver:          b.class.driver(),
		Handle:          name,
	}

	if b.class.isCSI() {
		v.Handle = ""
		v.Nodes = b.class.Nodes
		v.Attributes = b.class.Parameters
		v.MountOptions = b.class.MountOptions
	}

	return v
}

// waitingStatus is that of a claim that gets nothing now.
func (b binding) waitingStatus() ClaimStatus {
	s := ClaimStatus{Message: b.obstacle, SelectedNode: b.selected, New: b.promised && b.needsPromise()}
	s.ReclaimPolicy = b.policy
	if b.hasRow {
		s.Class = b.class.Name
	}

	if b.asks {
		s.Provisioner = b.class.Provisioner
		s.Message = "the provisioner " + s.Provisioner + " has yet to make its volume"
	}

	return s
}
