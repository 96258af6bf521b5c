package page

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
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

	Unenforced []string   `json:"unenforced,omitempty"`
	Usage      *pageUsage `json:"usage,omitempty"`
}

// shownPodStates are the states of a pod in one word, the most urgent first.
var shownPodStates = [...]string{"Failed", "NotReady", "Pending", "Starting", "Stopping", "Ready", "Succeeded"}

func summarizePodState(s *workload.PodStatus) string {
	switch {
	case s.Phase == workload.Failed || s.Phase == workload.Succeeded:
		return string(s.Phase)
	case s.Stop != "":
		return "Stopping"
	case s.Node == "":
		return "Pending"
	case s.Ready:
		return "Ready"
	case s.Message != "":
		return "NotReady"
	}

	return "Starting"
}

type listedPod struct {
	*workload.Pod // nil after packPods, if there is unpack
	unpack        func() *workload.Pod
	key, state    string
	node, set     string
	isRunning     bool
	hasMessage    bool
}

func (p *listedPod) whole() *workload.Pod {
	if p.Pod == nil {
		return p.unpack()
	}
	return p.Pod
}

// packPods lets go of the whole pods, since the list stays until the next request.
func packPods(pods []listedPod) {
	for i := range pods {
		if p := &pods[i]; p.unpack != nil {
			p.Pod = nil
		}
	}
}

// listPods returns all pods by the urgency of their states, and then by key.
func listPods(v *view.View) []listedPod {
	rows := v.Pods.All()
	var next [len(shownPodStates) + 1]int // by state, the place of its next pod
	for _, row := range rows {
		next[slices.Index(shownPodStates[:], summarizePodState(&row.Value.Status))+1]++
	}

	for i := range shownPodStates {
		next[i+1] += next[i]
	}

	all := make([]listedPod, len(rows))
	for _, row := range rows {
		state := summarizePodState(&row.Value.Status)
		i := slices.Index(shownPodStates[:], state)
		p := listedPod{
			Pod:   row.Value,
			key:   row.Key,
			state: state,
			node:  row.Value.Status.Node,
			set:   clipText(setNameOfPod(row.Value)),
		}

		p.isRunning = row.Value.Status.Phase == workload.Running
		p.hasMessage = row.Value.Status.Message != "" || state == "Failed"
		if packed, _ := table.GetPacked(v.Pods, row.Key); packed.Revision == row.Revision {
			p.unpack = packed.Value
		}

		all[next[i]] = p
		next[i]++
	}

	return all
}

func (s *snapshot) describePods(q query) (pageList[pagePod], *pageLoad) {
	if !q.mayList(podResource) {
		return forbiddenList[pagePod](), nil
	} else if s.unloaded != "" {
		return unavailableList[pagePod](s.unloaded), nil
	}

	list := pageList[pagePod]{States: map[string]int{}, Filter: q.filter, Items: []pagePod{}}
	words, measured := strings.Fields(strings.ToLower(q.filter)), sample{nodes: map[string]bool{}}
	for i := range s.pods {
		p := &s.pods[i]
		if !q.selectsPod(p) {
			continue
		}

		list.Total++
		list.States[p.state]++
		if slices.ContainsFunc(words, func(word string) bool { return !p.matchesWord(word) }) {
			continue
		}

		measured.offer(p)
		if len(list.Items) == maxShownPods {
			list.Omitted++
		} else {
			list.Items = append(list.Items, p.describe())
		}
	}

	if !q.mayList(usageResource) {
		return list, nil
	}

	return list, measured.measure(s.sources, list.Items)
}

func (p *listedPod) describe() pagePod {
	s := &p.whole().Status
	item := pagePod{
		Key: p.key, Set: p.set, State: p.state, Node: p.node, Addrs: s.Addrs, Restarts: s.Restarts, Created: s.Created,
		Message: clipText(s.Message), Unenforced: clipDetails(s.Unenforced, clipText),
	}
	if p.state == "Failed" && s.Exit != nil {
		item.Message = clipText(cmp.Or(s.Exit.Message, s.Message))
	}
	return item
}

// matchesWord looks only at what is shown, so that a filter reveals nothing else. word is in lower case.
func (p *listedPod) matchesWord(word string) bool {
	switch field, value, _ := strings.Cut(word, "="); {
	case field == word:
	case field == "node":
		return p.node == value
	case field == "set":
		return strings.EqualFold(p.set, value)
	case field == "state":
		return strings.EqualFold(p.state, value)
	}

	has := func(text string) bool { return strings.Contains(strings.ToLower(text), word) }
	if has(p.key) || has(p.node) || has(p.state) || has(p.set) {
		return true
	}
	if !p.hasMessage && strings.Trim(word, "0123456789abcdef.:") != "" {
		// It is in no address either, so the pod stays packed.
		return false
	}

	item := p.describe()
	return has(item.Message) || slices.ContainsFunc(item.Addrs, func(a netip.Addr) bool { return has(a.String()) })
}
