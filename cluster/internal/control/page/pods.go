package page

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

type pagePod struct {
	Key      string       `json:"key"`
	Set      string       `json:"set,omitempty"`
	State    string       `json:"state"`
	Node     string       `json:"node,omitempty"`
	Addrs    []netip.Addr `json:"addrs,omitempty"`
	Restarts int          `json:"restarts"`
	Created  time.Time    `json:"created,omitzero"`
	Message  string       `json:"message,omitempty"`

	// The page shows these in place of State and Message.
	Problem     string `json:"problem,omitempty"`
	Explanation string `json:"explanation,omitempty"`

	Taken     bool      `json:"taken,omitempty"` // from Set
	Protected bool      `json:"protected,omitempty"`
	Expires   time.Time `json:"expires,omitzero"`

	Unenforced []string   `json:"unenforced,omitempty"`
	Usage      *pageUsage `json:"usage,omitempty"`
}

// podState is the state of a pod in one word. The most urgent comes first.
type podState uint8

const (
	podFailed podState = iota
	podNotReady
	podPending
	podStarting
	podStopping
	podPaused
	podReady
	podSucceeded
	podSaved
)

var podStateNames = [...]string{
	"Failed", "NotReady", "Pending", "Starting", "Stopping", "Paused", "Ready", "Succeeded", "Saved",
}

func (s podState) String() string { return podStateNames[s] }

func summarizePodState(p *workload.Pod) podState {
	switch s := &p.Status; {
	case p.KeepFiles && p.Saved():
		return podSaved
	case s.Stop == workload.Save && s.Cause == cause.Saving:
		return podStopping
	case s.Stop == workload.Save: // it has failed, or waits for its node
		return podNotReady
	case s.Phase == workload.Failed:
		return podFailed
	case s.Phase == workload.Succeeded:
		return podSucceeded
	case s.Stop != "":
		return podStopping
	case s.Node == "":
		return podPending
	case p.Paused() && s.Cause != cause.NodeNotReady:
		return podPaused
	case s.Ready:
		return podReady
	case s.Message != "":
		return podNotReady
	}

	return podStarting
}

// podRef is what a census keeps of a pod.
type podRef struct {
	key, node string
	state     podState
}

type listedPod struct {
	podRef
	pod *workload.Pod
	set string
}

func listPod(key string, pod *workload.Pod) listedPod {
	return listedPod{podRef{key, pod.Status.Node, summarizePodState(pod)}, pod, clipText(setNameOfPod(pod))}
}

// findPod returns nil for a pod that is not there, or no longer.
func (s *snapshot) findPod(key string) *listedPod {
	if s.view == nil {
		return nil
	}

	row, found := s.view.Pods.Get(key)
	if !found {
		return nil
	}

	return new(listPod(key, row.Value))
}

func (s *snapshot) describePods(q query, c *census) (pageList[pagePod], *pageLoad) {
	if !q.mayList(podResource) {
		return forbiddenList[pagePod](), nil
	} else if s.unloaded != "" {
		return unavailableList[pagePod](s.unloaded), nil
	}

	var items []pagePod
	for _, ref := range c.shown.sorted() {
		if p := s.findPod(ref.key); p != nil {
			items = append(items, s.describePod(q, p))
		}
	}

	list := newPageList(c.matching, items)
	list.Filter = q.filter
	list.Total, list.States = c.states.summarize()
	if !q.mayList(usageResource) {
		return list, nil
	}

	return list, s.measureLoad(c, list.Items)
}

func (s *snapshot) describePod(q query, p *listedPod) pagePod {
	status := &p.pod.Status
	_, problem := p.findProblem()

	return pagePod{
		Key:         p.key,
		Set:         p.set,
		State:       p.state.String(),
		Node:        p.node,
		Addrs:       status.Addrs,
		Restarts:    status.Restarts,
		Created:     status.Created,
		Message:     clipText(p.message()),
		Problem:     problem,
		Explanation: s.explainPod(q, p),
		Taken:       status.Taken != nil,
		Protected:   p.pod.Protected,
		Expires:     p.pod.Expires,
		Unenforced:  clipDetails(status.Unenforced, clipText),
	}
}

func (p *listedPod) message() string {
	s := &p.pod.Status
	if p.state == podFailed && s.Exit != nil {
		return cmp.Or(s.Exit.Message, s.Message)
	}
	return s.Message
}
