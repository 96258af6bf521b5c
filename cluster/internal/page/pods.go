package page

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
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

type pageUsage struct {
	CPU    *int64 `json:"cpu,omitempty"` // millicores
	Memory int64  `json:"memory"`
}

type pageSet struct {
	Name     string         `json:"name"`
	Kind     workload.Kind  `json:"kind"`
	State    workload.State `json:"state"`
	Trouble  bool           `json:"trouble,omitempty"` // it does not get on, or some of its pods do not
	Message  string         `json:"message,omitempty"`
	Revision int            `json:"revision,omitempty"` // counts the changes of its template
	Replicas int            `json:"replicas"`
	workload.PodCounts
	Scheduled time.Time `json:"scheduled,omitzero"`
	Unread    []string  `json:"unread,omitempty"`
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
	var byState [len(shownPodStates)][]listedPod
	for _, row := range v.Pods.All() {
		state := summarizePodState(&row.Value.Status)
		i := slices.Index(shownPodStates[:], state)
		p := listedPod{Pod: row.Value, key: row.Key, state: state}
		if packed, _ := table.GetPacked(v.Pods, row.Key); packed.Revision == row.Revision {
			p.unpack = packed.Value
		}
		byState[i] = append(byState[i], p)
	}
	return slices.Concat(byState[:]...)
}

func (n *sources) describePods(all []listedPod, filter string) pageList[pagePod] {
	list := pageList[pagePod]{Total: len(all), States: map[string]int{}, Filter: filter, Items: []pagePod{}}
	words := strings.Fields(strings.ToLower(filter))
	var shown []*workload.Pod
	for _, p := range all {
		if list.States[p.state]++; p.Pod == nil && (len(words) > 0 || len(list.Items) < maxShownPods) {
			p.Pod = p.unpack()
		}
		switch {
		case slices.ContainsFunc(words, func(word string) bool { return !p.matchesWord(word) }):
		case len(list.Items) == maxShownPods:
			list.Omitted++
		default:
			shown = append(shown, p.Pod)
			list.Items = append(list.Items, pagePod{
				Key: p.key, Set: clipText(setNameOfPod(p.Pod)), State: p.state, Node: p.Status.Node, Addrs: p.Status.Addrs,
				Restarts: p.Status.Restarts, Created: p.Status.Created, Message: p.explainState(),
				Unenforced: clipDetails(p.Status.Unenforced, clipText),
			})
		}
	}
	if len(shown) == 0 {
		return list
	}
	usage := n.Usage(shown)
	for i := range list.Items {
		if u, known := usage[list.Items[i].Key]; known {
			if list.Items[i].Usage = (&pageUsage{Memory: u.Memory}); u.Window > 0 {
				list.Items[i].Usage.CPU = &u.CPU
			}
		}
	}
	return list
}

func (p listedPod) explainState() string {
	if exit := p.Status.Exit; p.state == "Failed" && exit != nil {
		return clipText(cmp.Or(exit.Message, p.Status.Message))
	}
	return clipText(p.Status.Message)
}

// matchesWord looks only at what is shown, so that a filter reveals nothing else. word is in lower case.
func (p listedPod) matchesWord(word string) bool {
	switch field, value, _ := strings.Cut(word, "="); {
	case field == word:
	case field == "node":
		return p.Status.Node == value
	case field == "set":
		return strings.EqualFold(setNameOfPod(p.Pod), value)
	case field == "state":
		return strings.EqualFold(p.state, value)
	}
	for _, text := range [...]string{p.key, p.Status.Node, p.state, setNameOfPod(p.Pod), p.explainState()} {
		if strings.Contains(strings.ToLower(text), word) {
			return true
		}
	}
	return slices.ContainsFunc(p.Status.Addrs, func(a netip.Addr) bool { return strings.Contains(a.String(), word) })
}

func setNameOfPod(p *workload.Pod) string {
	if p.Origin.Kind == "" {
		return ""
	}
	return setNameOfOwner(p.Owner)
}

// setNameOfOwner returns the key of a row of Sets or Manifests, and the whole store key of an application's row.
func setNameOfOwner(storeKey string) string {
	if rest, ok := strings.CutPrefix(storeKey, workload.Prefix); ok {
		_, storeKey, _ = strings.Cut(rest, "/")
	}
	return storeKey
}

// describeSets puts those in trouble first. It reads the local replica, since only the node that leads has a cache of the statuses.
func (n *sources) describeSets() pageList[pageSet] {
	if n.ctx.Err() != nil {
		return unavailableList[pageSet]("This node has stopped.")
	}
	if n.Store == nil {
		return unavailableList[pageSet]("A worker has no sets, and only its share of the rest. A server shows all.")
	}
	var troubled, others []pageSet
	states := map[string]int{}
	for row, err := range workload.Statuses(n.Store).All(n.ctx, raftstore.Local()) {
		if err != nil {
			return unavailableList[pageSet](err.Error())
		}
		s := row.Value
		set := pageSet{
			Name: clipText(setNameOfOwner(row.Key)), Kind: s.Kind, State: s.State, Message: clipText(s.Message), Replicas: s.Replicas,
			PodCounts: s.PodCounts, Scheduled: s.Scheduled, Unread: clipDetails(s.Unread, clipText),
			Trouble: s.Troubled > 0 || s.State == workload.Stalled || s.State == workload.JobFailed || s.State == workload.Invalid,
		}
		if len(s.Templates) > 0 {
			set.Revision = s.Templates[len(s.Templates)-1].Number
		}
		if set.Trouble {
			troubled = append(troubled, set)
		} else {
			others = append(others, set)
		}
		states[string(s.State)]++
	}
	all := slices.Concat(troubled, others)
	list := newPageList(len(all), keepUrgent(all, maxShownSets, func(s pageSet) bool { return s.Trouble || s.State != workload.Complete }))
	list.States = states
	return list
}
