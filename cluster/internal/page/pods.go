package page

import (
	"cmp"
	"net/netip"
	"strings"
	"time"
	"unicode"

	"github.com/clusterparts/clusterparts/cluster/internal/cause"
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

// matchesWord looks only at what is shown, so that a filter reveals nothing else. word is in lower case. It is called
// for each pod, so it does not allocate.
func (p *listedPod) matchesWord(word string) bool {
	switch field, value, _ := strings.Cut(word, "="); {
	case field == word:
	case field == "node":
		return p.node == value
	case field == "set":
		return strings.EqualFold(p.set, value)
	case field == "state":
		return strings.EqualFold(p.state.String(), value)
	}

	message := p.message()
	_, problem := p.findProblem()
	for _, text := range [...]string{
		p.key,
		p.node,
		p.state.String(),
		problem,
		p.set,
		message[:min(len(message), maxShownBytes)],
	} {
		if containsFold(text, word) {
			return true
		}
	}

	var buffer [len("ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255")]byte
	for _, addr := range p.pod.Status.Addrs {
		if hasText(addr.AppendTo(buffer[:0]), word) {
			return true
		}
	}

	return false
}

// containsFold is strings.Contains for a word in lower case, and a text in any.
func containsFold(text, word string) bool {
	if strings.Contains(text, word) {
		return true
	}
	if !strings.ContainsFunc(text, unicode.IsUpper) {
		return false
	}

	for i := 0; i+len(word) <= len(text); i++ {
		if strings.EqualFold(text[i:i+len(word)], word) {
			return true
		}
	}

	return false
}

// hasText is bytes.Contains without the copy of a conversion.
func hasText(data []byte, text string) bool {
	for i := 0; i+len(text) <= len(data); i++ {
		if string(data[i:i+len(text)]) == text {
			return true
		}
	}
	return false
}
