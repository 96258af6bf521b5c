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

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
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

func (w *recorder) translateEvent(ctx context.Context, seen state.Event) record {
	kind, key, _ := strings.Cut(seen.Object, " ")
	if kind != "node" {
		return translatePodEvent(key, seen)
	}

	e := record{
		About:   corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: key},
		Time:    seen.Time,
		Reason:  cmp.Or(nodeReasons[seen.Reason], seen.Reason),
		Message: cmp.Or(events.Shorten(seen.Message), "Node "+key+" is "+strings.ToLower(seen.Reason)),
		Warning: seen.Warning,
	}
	if row, err := w.Store.Get(ctx, schema.Nodes+key, raftstore.Local()); err == nil {
		e.About.UID = kube.UID(row.Key, row.Create, "")
	}

	return e
}

// followSets reads their events off their statuses, which no other part of a server follows.
func (w *recorder) followSets(ctx context.Context) error {
	for batch, err := range w.Store.History(ctx, raftstore.Range{Prefix: schema.Statuses}, w.Store.Revision()+1,
		raftstore.Prev()) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			ofJob := w.eventsOfJob(ctx, change)

			w.mu.Lock()
			if room := maxPerWrite/2 - len(w.due.ofSets); room > 0 {
				if found := append(eventsOfSet(change), ofJob...); found != nil {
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
			Message: events.Shorten(message),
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
		add(cmp.Or(s.Reason, "BackoffLimitExceeded"), true, wording.JobFailure(s.Reason, s.Memory.Failure))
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
