package glue

import (
	"context"
	"iter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// NetworkPods turns a watch of rows into the pods for a tracker of services. pod is as for [clusterparts.Map], and a
// pod's Node must be its member's name. boot returns the Member.Boot that the pod's node has stored in the row together
// with the pod's readiness.
//
// A row outlives its node's processes, so a pod is not Ready once its member has stopped, left, or started again with
// another Boot. A node that restarts thus gets no traffic until it has written the row again. A pod is left as it is if
// boot returns "", as for a row of a program's earlier version, or if gossip does not know the member.
//
// The watch does not wait for gossip, so a machine that is alone still serves what it knows. It needs no quorum unless
// rows does. If an argument is nil, so is the result.
func NetworkPods[T any](
	rows clusterparts.Watch[T], members *membership.Members, pod func(T) (clusterparts.Pod, bool), boot func(T) string,
) clusterparts.Watch[clusterparts.Pod] {
	if rows == nil || members == nil || pod == nil || boot == nil {
		return nil // which its consumer refuses
	}

	pods := clusterparts.Map(rows, func(row T) (podOfBoot, bool) {
		p, ok := pod(row)
		return podOfBoot{p, boot(row)}, ok
	})
	nodeOf := func(p podOfBoot) string { return p.pod.Node }
	return clusterparts.Join(pods, watchKnownMembers(members), nodeOf, podOfBoot.asSeenOn)
}

// podOfBoot is a pod, and the start of its node that has reported it.
type podOfBoot struct {
	pod  clusterparts.Pod
	boot string
}

// asSeenOn leaves a member that is Suspect or Failed to AvoidSuspects, since its pods may still serve.
func (p podOfBoot) asSeenOn(member *membership.Member) (clusterparts.Pod, bool) {
	if member == nil || p.boot == "" {
		return p.pod, true
	}

	hasEnded := member.Boot != p.boot || member.State == membership.Stopped || member.State == membership.Left
	p.pod.Ready = p.pod.Ready && !hasEnded
	return p.pod, true
}

// watchKnownMembers is Members.Watch, but is synced at once with the members that are known by then. It has no
// revisions, since those of gossip cannot be compared with the store's.
func watchKnownMembers(members *membership.Members) clusterparts.Watch[membership.Member] {
	type event = clusterparts.Event[membership.Member]

	return func(ctx context.Context) iter.Seq2[event, error] {
		return func(yield func(event, error) bool) {
			for _, member := range members.All() {
				if !yield(event{Op: clusterparts.Put, Key: member.Name, Value: member}, nil) {
					return
				}
			}
			if !yield(event{Op: clusterparts.Synced}, nil) {
				return
			}

			isSynced := true // for the consumer, who expects no second Synced without a Reset
			for ev, err := range members.Watch(ctx) {
				if ev.Op == clusterparts.Synced && isSynced {
					continue
				}
				isSynced = ev.Op == clusterparts.Synced || isSynced && ev.Op != clusterparts.Reset

				ev.Revision = 0
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}
