package workload

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// State is the overall state of a set.
type State string

// The states.
const (
	Progressing State = "Progressing" // pods are being started, replaced or removed
	Complete    State = "Complete"    // all pods are updated and available; a Job has succeeded; a CronJob is scheduled
	Paused      State = "Paused"
	// Stalled means that a rollout is past its ProgressDeadline, a schedule never fires, or an autoscaler has no
	// target.
	Stalled   State = "Stalled"
	JobFailed State = "JobFailed" // a Job has run out of retries or time, or was cancelled, for good
	Invalid   State = "Invalid"   // the row does not describe a valid set; its last valid version stays in effect
)

// Status is what the controller knows about a set, and is also [Plan]'s memory between calls. The stored numbers of
// pods and Message lag by up to half a second, except when State changes.
type Status struct {
	Kind     Kind               `json:"kind"`
	Created  raftstore.Revision `json:"created,omitempty"`  // of the set's row
	Observed raftstore.Revision `json:"observed,omitempty"` // the version of the row that this describes
	Puts     uint64             `json:"puts,omitempty"`     // the KV.Version of the row at Observed
	Owner    string             `json:"owner,omitempty"`    // Set.Owner
	State    State              `json:"state"`
	// Message says what the set is waiting for or why the set failed, and gives the reason of one failing pod.
	Message string   `json:"message,omitempty"`
	Unread  []string `json:"unread,omitempty"` // Set.Unread
	// Cancelled means that [Table.Cancel] was called before the Job had ended or begun to fail. [Plan] then fails the
	// Job.
	Cancelled bool `json:"cancelled,omitempty"`
	// Retirement is the value that was given to [RetireTx], if any.
	Retirement Retirement `json:"retirement,omitempty"`
	// Released means that a set with the Retirement ReleasePods has let go of all its pods, jobs and claims.
	Released bool `json:"released,omitempty"`
	// Adopter is the store key of the Deployment that has adopted this ReplicaSet: see [AnnotationAdoptable].
	Adopter string `json:"adopter,omitempty"`
	// Refusal is the reason why admission has refused one of the set's waiting pods or jobs: see Set.AdmitPods.
	Refusal string `json:"refusal,omitempty"`
	// Reason is why a Job ends before all its pods have ended: "Cancelled", or Kubernetes' word, such as
	// "DeadlineExceeded" or "SuccessPolicy".
	Reason string `json:"reason,omitempty"`

	Replicas int `json:"replicas"` // wanted: after autoscaling; the nodes of a DaemonSet; the completions of a Job
	PodCounts
	// Taken counts the pods that [Table.Take] has taken from the set, and that are neither finished nor being deleted.
	// A finished pod counts while it holds files. PodCounts does not include these pods.
	Taken int `json:"taken,omitempty"`

	Started     time.Time `json:"started,omitzero"`     // when it was first seen; for a Job, last resumed
	Progressed  time.Time `json:"progressed,omitzero"`  // the last progress of a rollout; zero when there is none
	Finished    time.Time `json:"finished,omitzero"`    // when a Job ended
	Scheduled   time.Time `json:"scheduled,omitzero"`   // the time that a CronJob last started a job for
	Changed     time.Time `json:"changed,omitzero"`     // when the controller last gave it another State
	LastSuccess time.Time `json:"lastSuccess,omitzero"` // when a job of a CronJob last succeeded

	// Jobs are the running jobs of a CronJob, at most 1,000. The map has, for each job's name, the revision that
	// created the job's row.
	Jobs map[string]raftstore.Revision `json:"jobs,omitempty"`
	// SucceededIndexes and FailedIndexes list the indexes of an indexed Job, as in "0-3,7", with at most 1,000 ranges
	// each. An index fails only through JobPolicy.RetriesPerIndex.
	SucceededIndexes string `json:"succeededIndexes,omitempty"`
	FailedIndexes    string `json:"failedIndexes,omitempty"`

	Templates []TemplateStatus `json:"templates,omitempty"` // the stored revisions, the oldest first
	Memory    Memory           `json:"memory,omitzero"`
}

// PodCounts are the numbers of a set's pods. A CronJob counts its jobs instead, and counts its last job as Troubled if
// that job has failed.
type PodCounts struct {
	Active    int `json:"active"`    // neither finished nor being deleted
	Updated   int `json:"updated"`   // active, with the current template
	Ready     int `json:"ready"`     // active and ready
	Available int `json:"available"` // ready for at least MinReady
	Stopping  int `json:"stopping,omitempty"`
	Succeeded int `json:"succeeded,omitempty"`
	Failed    int `json:"failed,omitempty"`
	Pending   int `json:"pending,omitempty"` // active, without a node
	Waiting   int `json:"waiting,omitempty"` // pending, and not yet admitted: see Set.AdmitPods
	// Troubled counts the active pods that are not available, and have a reason or have restarted. Status.Message names
	// one such pod.
	Troubled int `json:"troubled,omitempty"`
}

// TemplateStatus is one version of a set's template. For a Deployment, a TemplateStatus corresponds to a ReplicaSet of
// Kubernetes.
type TemplateStatus struct {
	Hash     string `json:"hash"`
	Number   int    `json:"number"`             // counts the changes of the template, from 1
	First    int    `json:"first,omitempty"`    // the Number that it had at first, if it has been current again since
	Replicas int    `json:"replicas,omitempty"` // how many pods a Deployment wants of it now
	// Earlier has the last 50 Numbers that the template has had before, the oldest first, such as "1,3".
	Earlier string `json:"earlier,omitempty"`
	// Written is, for a template from [FromManifest], a hash of what the template's author wrote. Unlike Hash, Written
	// does not depend on how much of the manifest was understood.
	Written string `json:"written,omitempty"`

	Created time.Time `json:"created,omitzero"` // when the template was first seen; zero if unknown
	// Active, Ready, Available and Waiting count the template's pods, as in [PodCounts].
	Active    int `json:"active,omitempty"`
	Ready     int `json:"ready,omitempty"`
	Available int `json:"available,omitempty"`
	Waiting   int `json:"waiting,omitempty"`
	// Refused means that admission has refused one of the template's waiting pods.
	Refused bool `json:"refused,omitempty"`

	// ReplicaSet is the ReplicaSet from which a Deployment has adopted the template, if any.
	ReplicaSet ReplicaSetRef `json:"replicaSet,omitzero"`
	// Deleted means that [DeleteRevisionTx] was called for the template.
	Deleted bool `json:"deleted,omitempty"`
	// Sum is a long hash of the template of a set with AdmitPods. Two templates with the same Hash can be made on
	// purpose, so that admission would judge the one while pods run the other.
	Sum string `json:"sum,omitempty"`
	// Content is the hash of the template's content, if the template has another name and no Written.
	Content string `json:"content,omitempty"`
}

// stored: v0.2.0. TemplateStatus.Created is zero if that release or an earlier one has first seen the template.

// Memory is what [Plan] needs to remember besides the rest of a [Status]. Pass Memory to the next call unchanged.
type Memory struct {
	Ceiling int    `json:"ceiling,omitempty"` // Deployment: the replicas and the surge that Templates were sized for
	Settled string `json:"settled,omitempty"` // StatefulSet: the template that was last rolled out completely
	// Claimed is the range of ordinals that may have claims, from Claimed[0] up to but not including Claimed[1].
	// Claimed is used with DeleteClaimsOnScaleDown.
	Claimed [2]int `json:"claimed,omitzero"`

	Claims []string `json:"claims,omitempty"` // StatefulSet: the names of Set.Claims, sorted
	// Peak has the highest numbers of ready pods and of available pods since the rollout's last step.
	Peak [2]int `json:"peak,omitzero"`

	Numbered int `json:"numbered,omitempty"` // with a Set.Manifest or a Series: pods have had the numbers below
	// Series is 0 until a pod is taken from the set. Each series of up to a million pods has names of its own.
	Series int `json:"series,omitempty"`
	// OtherNames means that the set has adopted or created a pod whose name does not begin with the set's whole name.
	OtherNames bool `json:"otherNames,omitempty"`

	// Autoscaler is the key of the manifest that scales the set, or that did so until the manifest named another set.
	Autoscaler string `json:"autoscaler,omitempty"`

	// Config has the versions of the sources of Set.RollOn that were last seen, by kind/name. ConfigChanges counts how
	// often those versions have changed.
	Config        map[string]string `json:"config,omitempty"`
	ConfigChanges int               `json:"configChanges,omitempty"`

	// Schedule is a CronJob's schedule with its time zone. Since is the time from which that schedule counts.
	Schedule string    `json:"schedule,omitempty"`
	Since    time.Time `json:"since,omitzero"`

	// Succeeded and Failed count the finished pods of a Job whose rows have been deleted. Failure says why the Job is
	// failing.
	Succeeded     int           `json:"succeeded,omitempty"`
	Failed        int           `json:"failed,omitempty"`
	Indexes       [][2]int      `json:"indexes,omitempty"` // that succeeded: the first and the last of each run
	Failure       string        `json:"failure,omitempty"`
	IndexFailures map[int]int64 `json:"indexFailures,omitempty"` // with RetriesPerIndex
	// CountsAborted means that the Job has begun under Kubernetes' rule, by which a deleted pod has failed.
	CountsAborted bool `json:"countsAborted,omitempty"`
	// Backoffs has, for such a Job, the failures in a row that no pod's row shows any more, and the time of the latest.
	// The key is the index with RetriesPerIndex, and otherwise -1.
	Backoffs map[int]TimedCount `json:"backoffs,omitempty"`

	// Evaluated is the time of the autoscaler's last evaluation, and Unscaled says why that evaluation failed.
	// Recommendations and Scalings are the history that stabilization and rate limits need.
	Evaluated       time.Time    `json:"evaluated,omitzero"`
	Unscaled        string       `json:"unscaled,omitempty"`
	Recommendations []TimedCount `json:"recommendations,omitempty"`
	Scalings        []TimedCount `json:"scalings,omitempty"` // pods added; negative: removed
	// Current has the metrics that had a reading, each as the target that the reading would just meet.
	Current []Target `json:"current,omitempty"`
	// Decision has the steps by which autoscaling last chose the replicas. The Decision is shared by the copies of a
	// Memory, and must not be modified.
	Decision *ScalingDecision `json:"decision,omitempty"`
}

// TimedCount is a number of pods at a time.
type TimedCount struct {
	Time  time.Time `json:"time"`
	Count int       `json:"count"`
}

func (s Status) clone() Status {
	s.Templates = slices.Clone(s.Templates)
	m := &s.Memory
	m.IndexFailures = maps.Clone(m.IndexFailures)
	m.Backoffs = maps.Clone(m.Backoffs)
	m.Indexes = slices.Clone(m.Indexes)
	m.Recommendations = slices.Clone(m.Recommendations)
	m.Scalings = slices.Clone(m.Scalings)
	return s
}

// rewindTo takes the times that lie in the future for now. They are from a clock that was ahead, and nothing is to wait
// for them.
func (s *Status) rewindTo(now time.Time) {
	m := &s.Memory
	rewind := func(t *time.Time) {
		if t.After(now) {
			*t = now
		}
	}

	for _, t := range [...]*time.Time{&s.Started, &s.Progressed, &s.Finished, &s.LastSuccess, &m.Since, &m.Evaluated} {
		rewind(t)
	}

	for key, failures := range m.Backoffs {
		rewind(&failures.Time)
		m.Backoffs[key] = failures
	}

	for _, counts := range [...][]TimedCount{m.Recommendations, m.Scalings} {
		for i := range counts {
			rewind(&counts[i].Time)
		}
	}
}

// addMessage adds a clause to Message.
func (s *Status) addMessage(clause string) {
	if s.Message != "" && clause != "" {
		s.Message += "; "
	}
	s.Message += clause
}

// StateError is returned by [Table.Wait] for a set that is Stalled, JobFailed or Invalid.
type StateError struct {
	Key    string
	Status Status
}

func (e *StateError) Error() string {
	return fmt.Sprintf("workload: %s %s: %s: %s", e.Status.Kind, e.Key, e.Status.State, e.Status.Message)
}
