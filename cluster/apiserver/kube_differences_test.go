package apiserver_test

import (
	"fmt"
	"slices"
	"strings"
)

// kubeDifference is a step after which the two clusters differ.
type kubeDifference struct {
	step         kubeStep
	isParallel   bool              // the history's set is a StatefulSet with that podManagementPolicy
	before       []*comparedObject // in Kubernetes
	theirs, ours []*comparedObject
}

// explain returns the cause of a difference that is intended or a matter of chance, or "". The intended differences
// are in docs/kubernetes/owners.md and workloads.md.
func (d kubeDifference) explain() string {
	switch {
	case d.choseAmongPeers():
		return "a set has chosen among pods of one age"
	case d.sharedQuota():
		return "two ReplicaSets have raced for a quota"
	case d.countsDeletedPodAsFailed():
		return "a deleted pod is no failure of a Job"
	case d.stopsAtMissingOrdinal():
		return "a parallel StatefulSet goes on past a pod that it cannot create"
	case d.sparesSharedReplicaSet():
		return "an adopted ReplicaSet goes despite a second owner"
	case d.hasEndedPod():
		return d.explainEndedPod()
	}

	return ""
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

// sharedQuota reports whether a quota had room for one of two ReplicaSets that were both waiting for it.
func (d kubeDifference) sharedQuota() bool {
	waiting := 0
	for _, o := range d.before {
		if o.Kind == "ReplicaSet" && o.failsToCreate() {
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

func (d kubeDifference) countsDeletedPodAsFailed() bool {
	return d.agreeWithout("Job") && slices.ContainsFunc(d.theirs, func(o *comparedObject) bool {
		return o.Kind == "Job" && o.Status["failed"] != nil
	})
}

func (d kubeDifference) stepHas(text string) bool { return strings.Contains(string(d.step.Body), text) }

// stopsAtMissingOrdinal reports whether a parallel StatefulSet lacks a pod in Kubernetes. There the set gives up at the
// first batch of pods with an error, and chance decides within the batch.
func (d kubeDifference) stopsAtMissingOrdinal() bool {
	set := findByName(d.theirs, "StatefulSet", "w")
	if set == nil || !d.isParallel || set.Metadata.DeletionTimestamp != "" {
		return false
	}

	for ordinal := range *set.Spec.Replicas {
		pod := findByName(d.theirs, "Pod", fmt.Sprint("w-", ordinal))
		if pod == nil || pod.identifyController(d.theirs) != set.identify() {
			return true
		}
	}

	return false
}

// sparesSharedReplicaSet reports whether the step deletes a Deployment, one of whose ReplicaSets has a second owner.
func (d kubeDifference) sparesSharedReplicaSet() bool {
	isDeletion := d.step.Verb == "delete" && d.step.Kind == "Deployment" && !d.stepHas("Orphan")
	return isDeletion && slices.ContainsFunc(d.before, func(o *comparedObject) bool {
		return o.Kind == "ReplicaSet" && len(o.Metadata.OwnerReferences) > 1
	})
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

	switch {
	case waitsForPod && d.agreeWithout("PersistentVolumeClaim", "ResourceQuota"):
		return "an ended pod keeps no claim"
	case d.step.Kind == "CronJob" && d.stepHas("Foreground"):
		return "a CronJob does not wait for an ended pod"
	case d.stepHas("Foreground") && d.step.Kind == "StatefulSet" && d.agreeWithout("StatefulSet"),
		d.stepHas("Foreground") && d.step.Kind == "Deployment" && d.agreeWithout("ReplicaSet"):
		return "a set that waits for an ended pod shows less of that"
	case d.stepHas("Orphan") && d.agreeWithoutEndedPods():
		return "an ended pod is not orphaned"
	}

	return ""
}

func (d kubeDifference) agreeWithoutEndedPods() bool {
	isEnded := func(o *comparedObject) bool { return o.Kind == "Pod" && o.Metadata.DeletionTimestamp != "" }
	d.theirs = slices.DeleteFunc(slices.Clone(d.theirs), isEnded)
	d.ours = slices.DeleteFunc(slices.Clone(d.ours), isEnded)
	return d.agreeWithout()
}
