// Package podevents takes what a kubelet would tell of a pod's containers from their node to the API server.
//
// These events are not in the pod's row, which every node decodes, and whose versions a watch may skip. A worker sends
// them to its server in batches. A server writes its own and its workers' to one key, about once a second, and the API
// server follows the versions of that key. Nothing waits for an event, and what finds no room is dropped.
package podevents

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Kind is Kubernetes' reason and type of an event.
type Kind struct {
	Reason  string `json:"reason"`
	Warning bool   `json:"warning,omitempty"`
}

// The kinds.
var (
	Pulling     = Kind{Reason: "Pulling"}
	Pulled      = Kind{Reason: "Pulled"}
	PullBackOff = Kind{Reason: "BackOff"}
	Created     = Kind{Reason: "Created"}
	Started     = Kind{Reason: "Started"}
	Killing     = Kind{Reason: "Killing"}

	Failed              = Kind{"Failed", true}
	InspectFailed       = Kind{"InspectFailed", true}
	NeverPull           = Kind{"ErrImageNeverPull", true}
	FailedAttachVolume  = Kind{"FailedAttachVolume", true}
	FailedMount         = Kind{"FailedMount", true}
	FailedPostStartHook = Kind{"FailedPostStartHook", true}
	FailedPreStopHook   = Kind{"FailedPreStopHook", true}
	BackOff             = Kind{"BackOff", true}
	Unhealthy           = Kind{"Unhealthy", true}
	ProbeWarning        = Kind{"ProbeWarning", true}
)

// Topic is what the repeats of an event have in common.
type Topic struct {
	Kind
	Node      string `json:"node"`
	Pod       string `json:"pod"` // its key
	UID       string `json:"uid"`
	FieldPath string `json:"fieldPath,omitempty"` // "spec.containers{web}"; empty for the pod as a whole
	Message   string `json:"message"`
}

// Event is something that has happened Count times since it was last sent.
type Event struct {
	Topic
	Count int       `json:"count"`
	Time  time.Time `json:"time"` // of the last time
}

// New returns an event that happens now to a container of a pod, or with "" to the pod as a whole.
func New(p *workload.Pod, container string, kind Kind, message string) Event {
	topic := Topic{
		Kind:      kind,
		Node:      p.Status.Node,
		Pod:       p.Key(),
		UID:       p.UID(),
		FieldPath: fieldPathOf(p, container),
		Message:   message,
	}

	return Event{Topic: topic, Count: 1, Time: time.Now().UTC()}
}

func fieldPathOf(p *workload.Pod, container string) string {
	isNamed := func(c workload.Container) bool { return c.Name == container }

	switch {
	case container == "":
		return ""
	case container == p.MainName() || slices.ContainsFunc(p.Containers, isNamed):
		return "spec.containers{" + container + "}"
	case slices.ContainsFunc(p.Init, isNamed):
		return "spec.initContainers{" + container + "}"
	}

	return "spec.ephemeralContainers{" + container + "}"
}

// Tell gives an event to the container that a runner.Agent stands for. It does nothing unless the agent is a node's.
func Tell(agent any, kind Kind, message string) {
	if run, isNodes := agent.(interface{ Tell(Kind, string) }); isNodes {
		run.Tell(kind, message)
	}
}

// DescribePresentImage returns the message of Pulled for an image that needed no pull.
func DescribePresentImage(image string) string {
	return fmt.Sprintf("Container image %q already present on machine", image)
}
