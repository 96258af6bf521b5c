package eventlog

import (
	"cmp"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// eventsOfRefusal tells of a new reason for which admission refuses what a set creates. Kubernetes has such an event on
// a Deployment's ReplicaSet. Here the Deployment has it too, since that is where people look first.
func eventsOfRefusal(statusKey string, set corev1.ObjectReference, was, s *workload.Status) []record {
	isOfWaitingJob := s.Kind == workload.Job && len(s.Templates) == 0 // that is no object, and its CronJob tells
	if s.Refusal == "" || s.Refusal == was.Refusal || isOfWaitingJob {
		return nil
	}

	e := record{
		About:   set,
		Time:    time.Now(),
		Reason:  "FailedCreate",
		Message: events.Shorten("Error creating: " + s.Refusal),
		Warning: true,
	}

	all := []record{e}
	for _, t := range s.Templates {
		if !t.Refused || set.Kind != "Deployment" {
			continue
		}

		e.About.Kind = "ReplicaSet"
		e.About.Name = cmp.Or(t.ReplicaSet.Name, set.Name+"-"+t.Hash)
		e.About.UID = kube.TemplateUID(strings.TrimPrefix(statusKey, schema.Statuses), s.Created, t.Hash, t.ReplicaSet)
		all = append(all, e)
	}

	return all
}
