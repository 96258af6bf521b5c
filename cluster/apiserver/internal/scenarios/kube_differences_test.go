package scenarios

import (
	"fmt"
	"slices"
	"strings"
)

// kubeDifference is a step after which the two clusters differ.
type kubeDifference struct {
	step         kubeStep
	failure      string            // of the request here
	isParallel   bool              // the history's set is a StatefulSet with that podManagementPolicy
	before       []*comparedObject // in Kubernetes
	theirs, ours []*comparedObject
}

// explain returns the cause of a difference that is intended or a matter of chance, or "". The intended differences
// are in DESIGN.md, and in cluster/apiserver/docs/differences.md.
func (d kubeDifference) explain() string {
	switch {
	case d.meetsWaitingPod():
		return "a refused pod has its name already"
	case d.step.Failed != (d.failure != ""):
		return ""
	case d.choseAmongPeers():
		return "a set has chosen among pods of one age"
	case d.sharedQuota():
		return "two sets have raced for a quota"
	case d.countsPodsOfDeletedJob():
		return "a Job that is being deleted counts no pods"
	case d.stopsAtMissingOrdinal():
		return "a parallel StatefulSet goes on past a pod that it cannot create"
	case d.sparesSharedReplicaSet():
		return "an adopted ReplicaSet goes despite a second owner"
	case d.ownsClaimOfPodThatIsNotItsOwn():
		return "a StatefulSet leaves the claim of a pod that is not its own"
	case d.ownsClaimsPastMissingOrdinal():
		return "a StatefulSet owns the claims of all its pods at once"
	case d.deletesClaimOfMissingPod():
		return "scaling down deletes the claim of a missing pod"
	case d.waitsForClaim():
		return "a StatefulSet does not wait for its claims"
	case d.selectsByAdoptedReplicaSet():
		return "an adopted ReplicaSet adopts no pod without a hash"
	case d.keepsOrphanOfNewTemplate():
		return "a Deployment keeps an orphan of its new template"
	case d.hasEndedPod():
		return d.explainEndedPod()
	}

	return ""
}

// meetsWaitingPod reports whether the step creates a pod that the StatefulSet wants and could not create.
func (d kubeDifference) meetsWaitingPod() bool {
	set := findByName(d.before, "StatefulSet", "w")
	isWanted := set != nil && slices.Contains(listPodNames(set), d.step.Name)
	return isWanted && d.step.Verb == "create" && !d.step.Failed && strings.HasSuffix(d.failure, "already exists")
}

func listPodNames(statefulSet *comparedObject) (names []string) {
	for ordinal := range *statefulSet.Spec.Replicas {
		names = append(names, fmt.Sprint("w-", ordinal))
	}
	return names
}

// choseAmongPeers reports whether a set has deleted another pod than in Kubernetes, of the same step and controller.
func (d kubeDifference) choseAmongPeers() bool {
	listPeers := func(all []*comparedObject) (peers []string) {
		for _, o := range all {
			if o.Kind == "Pod" && o.Metadata.DeletionTimestamp == "" {
				peers = append(peers, fmt.Sprint(o.born, o.identifyController(all)))
			}
		}
		slices.Sort(peers)
		return peers
	}

	// Two pods that differed had one age, and only one of them is left.
	hasChosen := slices.ContainsFunc(d.before, func(gone *comparedObject) bool {
		return gone.Kind == "Pod" && gone.Metadata.DeletionTimestamp == "" && !isLive(d.theirs, gone) &&
			slices.ContainsFunc(d.before, func(kept *comparedObject) bool {
				return kept.Kind == "Pod" && kept.born == gone.born && kept.description != gone.description &&
					isLive(d.theirs, kept) && !kept.hasOrdinal()
			})
	})

	return hasChosen && slices.Equal(listPeers(d.theirs), listPeers(d.ours))
}

func isLive(all []*comparedObject, earlier *comparedObject) bool {
	now := findByUID(all, earlier.Metadata.UID)
	return now != nil && now.Metadata.DeletionTimestamp == ""
}

// sharedQuota reports whether a quota had room for one of two ReplicaSets or Jobs that were both waiting for it.
func (d kubeDifference) sharedQuota() bool {
	waiting := 0
	for _, o := range d.before {
		if o.lacksPods() {
			waiting++
		}
	}

	return waiting > 1 && findByName(d.theirs, "ResourceQuota", "q") != nil
}

// agreeWithout reports whether all objects of other kinds agree.
func (d kubeDifference) agreeWithout(kinds ...string) bool {
	describeOthers := func(all []*comparedObject) []string {
		others := slices.DeleteFunc(slices.Clone(all), func(o *comparedObject) bool {
			return slices.Contains(kinds, o.Kind)
		})
		return (&objectHistory{objects: others}).describe()
	}

	return slices.Equal(describeOthers(d.theirs), describeOthers(d.ours))
}

func (d kubeDifference) countsPodsOfDeletedJob() bool {
	return d.agreeWithout("Job") && slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "Job" && o.Status["failed"] != nil && o.Metadata.DeletionTimestamp != ""
	})
}

func (d kubeDifference) stepHas(text string) bool { return strings.Contains(string(d.step.Body), text) }

// stopsAtMissingOrdinal reports whether a parallel StatefulSet lacks a pod in Kubernetes. There the set gives up at the
// first batch of pods with an error, and chance decides within the batch.
func (d kubeDifference) stopsAtMissingOrdinal() bool { return d.isParallel && d.lacksOrdinal() }

// lacksOrdinal reports whether a StatefulSet lacks a pod in Kubernetes.
func (d kubeDifference) lacksOrdinal() bool {
	set := findByName(d.theirs, "StatefulSet", "w")
	if set == nil || set.Metadata.DeletionTimestamp != "" {
		return false
	}

	return slices.ContainsFunc(listPodNames(set), func(name string) bool {
		pod := findByName(d.theirs, "Pod", name)
		return pod == nil || pod.identifyController(d.theirs) != set.identify()
	})
}

// sparesSharedReplicaSet reports whether the step deletes a Deployment, one of whose ReplicaSets has a second owner.
func (d kubeDifference) sparesSharedReplicaSet() bool {
	isDeletion := d.step.Verb == "delete" && d.step.Kind == "Deployment" && !d.stepHas("Orphan")
	return isDeletion && slices.ContainsFunc(d.before, func(o *comparedObject) bool {
		return o.Kind == "ReplicaSet" && len(o.Metadata.OwnerReferences) > 1
	})
}

// agreeAfter reports whether the clusters agree once edit has changed copies of their objects. edit also gets all
// objects of that cluster.
func (d kubeDifference) agreeAfter(edit func(o *comparedObject, all []*comparedObject)) bool {
	describeEdited := func(all []*comparedObject) (descriptions []string) {
		for _, o := range all {
			edited := *o
			edit(&edited, all)
			descriptions = append(descriptions, edited.describeAmong(all))
		}
		slices.Sort(descriptions)
		return descriptions
	}

	return slices.Equal(describeEdited(d.theirs), describeEdited(d.ours))
}

// findPodOfClaim returns nil if the object is no claim, or its pod does not exist.
func findPodOfClaim(o *comparedObject, all []*comparedObject) *comparedObject {
	if o.Kind != "PersistentVolumeClaim" {
		return nil
	}
	return findByName(all, "Pod", strings.TrimPrefix(o.Metadata.Name, "data-"))
}

// ownsClaimOfPodThatIsNotItsOwn reports whether only Kubernetes' StatefulSet has taken the claim of a released pod. It
// does so when admission refuses the pod that would have that name.
func (d kubeDifference) ownsClaimOfPodThatIsNotItsOwn() bool {
	return d.agreeAfter(d.forgetTheirOwnerOfReleasedClaim)
}

func (d kubeDifference) forgetTheirOwnerOfReleasedClaim(o *comparedObject, all []*comparedObject) {
	pod := findPodOfClaim(o, all)
	if pod != nil && pod.identifyController(all) == "" && slices.Equal(all, d.theirs) {
		o.Metadata.OwnerReferences = nil
	}
}

// ownsClaimsPastMissingOrdinal reports whether only the set here has taken the claims of pods that it has adopted.
// Kubernetes' set does not come to the pods after one that it lacks. It may have taken the claim of that one.
func (d kubeDifference) ownsClaimsPastMissingOrdinal() bool {
	return d.lacksOrdinal() && d.agreeAfter(func(o *comparedObject, all []*comparedObject) {
		pod := findPodOfClaim(o, all)
		if pod != nil && pod.identifyController(all) != "" && !isOwnedClaim(d.theirs, o.Metadata.Name) {
			o.Metadata.OwnerReferences = nil
		}
		d.forgetTheirOwnerOfReleasedClaim(o, all)
	})
}

func isOwnedClaim(all []*comparedObject, name string) bool {
	claim := findByName(all, "PersistentVolumeClaim", name)
	return claim != nil && len(claim.Metadata.OwnerReferences) > 0
}

// deletesClaimOfMissingPod reports whether only Kubernetes keeps the claim of a pod that the set had wanted in vain.
func (d kubeDifference) deletesClaimOfMissingPod() bool {
	before, after := findByName(d.before, "StatefulSet", "w"), findByName(d.theirs, "StatefulSet", "w")
	if before == nil || after == nil || *after.Spec.Replicas >= *before.Spec.Replicas {
		return false
	}

	count, unwanted := len(d.theirs), listPodNames(before)[*after.Spec.Replicas:]
	d.theirs = slices.DeleteFunc(slices.Clone(d.theirs), func(o *comparedObject) bool {
		pod, isClaim := strings.CutPrefix(o.Metadata.Name, "data-")
		return isClaim && slices.Contains(unwanted, pod) && findByName(d.before, "Pod", pod) == nil &&
			findByName(d.ours, o.Kind, o.Metadata.Name) == nil
	})

	return len(d.theirs) < count && d.agreeWithout("ResourceQuota")
}

// waitsForClaim reports whether a StatefulSet that goes in the foreground has deleted a claim that a pod keeps.
func (d kubeDifference) waitsForClaim() bool {
	hasDeletedClaim := slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "PersistentVolumeClaim" && o.Metadata.DeletionTimestamp != ""
	})

	return d.step.Kind == "StatefulSet" && d.stepHas("Foreground") && hasDeletedClaim &&
		d.agreeWithout("StatefulSet", "PersistentVolumeClaim", "ResourceQuota")
}

// selectsByAdoptedReplicaSet reports whether the step makes an orphan that only the selector of an adopted ReplicaSet
// would take, since the pod has no hash.
func (d kubeDifference) selectsByAdoptedReplicaSet() bool {
	pod := findByName(d.before, "Pod", d.step.Name)
	if pod == nil || d.step.Verb != "patch" || !d.stepHas(`"app":"w"`) && !d.stepHas(`"ownerReferences":null`) {
		return false
	}

	set := findByName(d.before, "ReplicaSet", pod.Metadata.Labels["set"])
	return set != nil && strings.HasPrefix(set.identifyController(d.before), "Deployment ")
}

// keepsOrphanOfNewTemplate reports whether only Kubernetes has replaced an orphan that the step's template fits. There
// a ReplicaSet that begins without replicas adopts the pod, and deletes it.
func (d kubeDifference) keepsOrphanOfNewTemplate() bool {
	set := findByName(d.theirs, "Deployment", "w")
	if set == nil || d.step.Kind != "Deployment" || !d.stepHas("template") {
		return false
	}

	hasLostOrphan := slices.ContainsFunc(d.before, func(o *comparedObject) bool {
		return o.Kind == "Pod" && o.identifyController(d.before) == "" && !isLive(d.theirs, o) &&
			slices.Equal(o.Spec.Containers, set.Spec.Template.Spec.Containers)
	})

	return hasLostOrphan && d.agreeAfter(func(o *comparedObject, _ []*comparedObject) {
		if o.Kind == "Pod" {
			o.born = 0
		}
	})
}

// forgetOwnerOfEndedPodsClaim is for whenScaled: Delete, with which Kubernetes gives the claim to the pod that goes.
func forgetOwnerOfEndedPodsClaim(o *comparedObject, all []*comparedObject) {
	if pod := findPodOfClaim(o, all); pod != nil && pod.Metadata.DeletionTimestamp != "" {
		o.Metadata.OwnerReferences = nil
	}
}

// hasEndedPod reports whether a finalizer holds a deleted pod.
func (d kubeDifference) hasEndedPod() bool {
	return slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "Pod" && o.Metadata.DeletionTimestamp != ""
	})
}

func (d kubeDifference) explainEndedPod() string {
	waitsForPod := slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "PersistentVolumeClaim" && o.Metadata.DeletionTimestamp != ""
	})

	givesClaimToPod := slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "PersistentVolumeClaim" && strings.HasPrefix(o.identifyController(d.theirs), "Pod ")
	})

	switch {
	case givesClaimToPod && d.agreeAfter(forgetOwnerOfEndedPodsClaim):
		return "an ended pod does not own its claim"
	case waitsForPod && d.agreeWithout("PersistentVolumeClaim", "ResourceQuota"):
		return "an ended pod keeps no claim"
	case d.step.Kind == "CronJob" && d.stepHas("Foreground"):
		return "a CronJob does not wait for an ended pod"
	case d.stepHas("Foreground") && d.step.Kind == "StatefulSet" && d.agreeWithout("StatefulSet"),
		d.stepHas("Foreground") && d.step.Kind == "DaemonSet" && d.agreeAfter(forgetStatusOfDeletedSet),
		d.stepHas("Foreground") && d.step.Kind == "Deployment" && d.agreeWithoutReplicaSetsAndRefusal():
		return "a set that waits for an ended pod shows less of that"
	case d.stepHas("Orphan") && d.agreeWithoutEndedPods():
		return "an ended pod is not orphaned"
	}

	return ""
}

// forgetStatusOfDeletedSet is for a DaemonSet, whose status Kubernetes no longer writes once it is deleted.
func forgetStatusOfDeletedSet(o *comparedObject, _ []*comparedObject) {
	if o.Kind == "DaemonSet" && o.Metadata.DeletionTimestamp != "" {
		o.Status = nil
	}
}

// agreeWithoutReplicaSetsAndRefusal is for a deleted Deployment, which in Kubernetes keeps its last ReplicaFailure.
func (d kubeDifference) agreeWithoutReplicaSetsAndRefusal() bool {
	d.theirs = slices.Clone(d.theirs)
	for i, o := range d.theirs {
		if o.Kind == "Deployment" {
			edited := *o
			edited.description = strings.Replace(o.description, ", ReplicaFailure", "", 1)
			d.theirs[i] = &edited
		}
	}

	return d.agreeWithout("ReplicaSet")
}

func (d kubeDifference) agreeWithoutEndedPods() bool {
	isEnded := func(o *comparedObject) bool { return o.Kind == "Pod" && o.Metadata.DeletionTimestamp != "" }
	d.theirs = slices.DeleteFunc(slices.Clone(d.theirs), isEnded)
	d.ours = slices.DeleteFunc(slices.Clone(d.ours), isEnded)
	return d.agreeWithout()
}
