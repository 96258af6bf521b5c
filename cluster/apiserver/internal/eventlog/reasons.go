package eventlog

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

var nodeReasons = map[string]string{
	"Up":         "NodeReady",
	"Down":       "NodeNotReady",
	"Cordoned":   "NodeNotSchedulable",
	"Uncordoned": "NodeSchedulable",
	"Removed":    "RemovingNode",
}

// translateEvent returns a record without its time.
func (w *recorder) translateEvent(ctx context.Context, seen state.Event) record {
	kind, key, _ := strings.Cut(seen.Object, " ")
	name := kube.ParseName(key)

	e := record{Reason: seen.Reason, Message: events.Shorten(wording.Message(seen.Message)), Warning: seen.Warning}
	e.About = corev1.ObjectReference{APIVersion: "v1", Namespace: name.Namespace, Name: name.Name}
	if kind == "node" {
		if row, err := w.Store.Get(ctx, schema.Nodes+key, raftstore.Local()); err == nil {
			e.About.UID = kube.UID(row.Key, row.Create, "")
		}
		e.About.Kind = "Node"
		e.Message = cmp.Or(e.Message, "Node "+key+" is "+strings.ToLower(e.Reason))
		e.Reason = cmp.Or(nodeReasons[e.Reason], e.Reason)
		return e
	}

	e.About.Kind, e.About.UID = "Pod", types.UID(seen.UID)
	switch e.Reason {
	case "Placed": // programs look for these words
		e.Reason = "Scheduled"
		e.Message = "Successfully assigned " + key + " to " + strings.TrimPrefix(e.Message, "on ")
	case "Unschedulable":
		e.Reason = "FailedScheduling"
	case "Started":
		e.Message = "Started the pod " + e.Message
	case "Stopping":
		e.Reason = "Killing"
		e.Message = strings.TrimSuffix("Stopping the pod: "+e.Message, ": ")
	case "Restarted":
		if events.IsPlannedRestart(seen.Message) {
			e.Reason, e.Message = "Killing", "Restarting a container: "+e.Message
		} else {
			e.Reason, e.Message = "BackOff", "Back-off restarting failed container in pod "+name.Name+": "+e.Message
		}
	case "Succeeded":
		e.Reason = "Completed"
	case events.ImagePullBackOff:
		e.Reason, e.Warning = "BackOff", false
		e.Message = "Back-off pulling image: " + e.Message
	case "NotReady":
		e.Reason, e.Warning = explainWait(seen.Message)
		if e.Reason == "FailedMount" && !strings.Contains(seen.Message, csiFailure) && w.lacksVariable(ctx, key) {
			e.Reason = "Failed"
		}
	}

	return e
}

// lacksVariable reports whether what a pod waits for is needed for a variable, and not for a volume.
func (w *recorder) lacksVariable(ctx context.Context, podKey string) bool {
	var p struct{ Status workload.PodStatus }
	row, _ := w.Store.Get(ctx, schema.Pods+podKey, raftstore.Local()) // a pod that is gone has no row to decode
	if json.Unmarshal(row.Value, &p) != nil {
		return false
	}

	const reason = "CreateContainerConfigError"
	return p.Status.Reason == reason ||
		slices.ContainsFunc(p.Status.Containers, func(c workload.ContainerStatus) bool { return c.Reason == reason })
}

// csiFailure begins the message of a pod whose volume the addon of package cluster/csi has not mounted.
const csiFailure = "CSI volumes: "

// explainWait goes by the words of a pod's message, which has no code.
func explainWait(message string) (reason string, isWarning bool) {
	switch has := func(words string) bool { return strings.Contains(message, words) }; {
	case has(csiFailure) && has("attach"):
		return "FailedAttachVolume", true
	case has(csiFailure):
		return "FailedMount", true
	case has("it cannot start"):
		return "Failed", true
	case has("its postStart hook failed"):
		return "FailedPostStartHook", true
	case has("it has ended"):
		return "BackOff", true
	case has("it is not ready") || has("probe"):
		return "Unhealthy", true
	case has("the ConfigMap ") || has("the Secret ") || has("the claim "):
		return "FailedMount", true
	}

	return "Waiting", false
}

// followSets reads their events off their statuses, which no other part of a server follows.
func (w *recorder) followSets(ctx context.Context) error {
	for batch, err := range w.Store.History(ctx, raftstore.Range{Prefix: schema.Statuses}, w.Store.Revision()+1,
		raftstore.Prev()) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			w.mu.Lock()
			if room := maxPerWrite/2 - len(w.due.ofSets); room > 0 {
				if found := eventsOfSet(change); found != nil {
					w.due.ofSets = append(w.due.ofSets, found[:min(len(found), room)]...)
					chans.Signal(w.wake)
				}
			}
			w.mu.Unlock()
		}
	}

	return clusterparts.ErrWatchEnded
}

func eventsOfSet(change raftstore.Change) (all []record) {
	var was, s workload.Status
	if json.Unmarshal(change.KV.Value, &s) != nil {
		return nil
	}
	if change.Prev == nil || json.Unmarshal(change.Prev.Value, &was) != nil || was.Created != s.Created {
		was = workload.Status{}
	}

	about := referToSet(strings.TrimPrefix(change.KV.Key, schema.Statuses), s)
	if about.APIVersion == "" {
		return nil
	}

	add := func(reason string, isWarning bool, message string) {
		all = append(all, record{
			About:   about,
			Time:    time.Now(),
			Reason:  reason,
			Message: events.Shorten(wording.Message(message)),
			Warning: isWarning,
		})
	}

	all = eventsOfRefusal(change.KV.Key, about, &was, &s)

	sizes := map[string]int{}
	for _, t := range was.Templates {
		sizes[t.Hash] = t.Replicas
	}

	for _, t := range slices.Backward(s.Templates) {
		if from := sizes[t.Hash]; about.Kind == "Deployment" && from != t.Replicas {
			way := map[bool]string{true: "up", false: "down"}[t.Replicas > from]
			add("ScalingReplicaSet", false, fmt.Sprintf("Scaled %s replica set %s-%s from %d to %d",
				way, about.Name, t.Hash, from, t.Replicas))
		}
	}

	switch {
	case s.State == was.State:
	case s.State == workload.Complete && s.Kind == workload.Job:
		add("Completed", false, "Job completed")
	case s.State == workload.JobFailed:
		add(cmp.Or(s.Reason, "BackoffLimitExceeded"), true, s.Memory.Failure)
	case s.State == workload.Stalled && s.Kind == workload.Deployment:
		add("ProgressDeadlineExceeded", true, s.Message)
	case s.State == workload.Stalled || s.State == workload.Invalid:
		add(string(s.State), true, s.Message)
	}

	return all
}

var setVersions = map[string]string{
	"Deployment":              "apps/v1",
	"ReplicaSet":              "apps/v1",
	"StatefulSet":             "apps/v1",
	"DaemonSet":               "apps/v1",
	"Job":                     "batch/v1",
	"CronJob":                 "batch/v1",
	"ReplicationController":   "v1",
	"HorizontalPodAutoscaler": "autoscaling/v2",
}

// referToSet returns zero for a row of an application's own table.
func referToSet(rowKey string, s workload.Status) corev1.ObjectReference {
	kind := string(s.Kind)
	key, isSet := strings.CutPrefix(rowKey, workload.Prefix+"sets/")
	if rest, isManifest := strings.CutPrefix(rowKey, workload.Prefix+"manifests/"); isManifest {
		kind, key, _ = strings.Cut(rest, "/")
	} else if !isSet {
		return corev1.ObjectReference{}
	}

	name := kube.ParseName(key)
	return corev1.ObjectReference{
		APIVersion: setVersions[kind],
		Kind:       kind,
		Namespace:  name.Namespace,
		Name:       name.Name,
		UID:        kube.UID(rowKey, s.Created, ""),
	}
}
