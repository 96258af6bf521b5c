package page

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type pageSet struct {
	Name     string         `json:"name"`
	Kind     workload.Kind  `json:"kind"`
	State    workload.State `json:"state"`
	Trouble  bool           `json:"trouble,omitempty"` // it does not get on, or some of its pods do not
	Message  string         `json:"message,omitempty"`
	Revision int            `json:"revision,omitempty"` // counts the changes of its template
	Replicas int            `json:"replicas"`
	Taken    int            `json:"taken,omitempty"`
	workload.PodCounts
	Scheduled time.Time  `json:"scheduled,omitzero"`
	Unread    []string   `json:"unread,omitempty"`
	Object    pageObject `json:"object,omitzero"` // none for an application's row

	Explanation string `json:"explanation,omitempty"` // the page shows it in place of Message

	hasOwnFailure bool // Message is not just about a pod
	created       raftstore.Revision
	started       time.Time
	templates     []workload.TemplateStatus
}

// pageObject is what Kubernetes' API calls a set.
type pageObject struct {
	Kind string `json:"kind"`
	Key  string `json:"key"` // namespace/name
}

// setNameOfPod also names the set that a pod was taken from.
func setNameOfPod(p *workload.Pod) string {
	if p.Status.Taken != nil {
		return setNameOfOwner(p.Status.Taken.Set)
	}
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

func objectOfOwner(storeKey string, kind workload.Kind) (o pageObject) {
	if key, ok := strings.CutPrefix(storeKey, workload.Prefix+"sets/"); ok {
		o.Kind, o.Key = string(kind), key
	} else if key, ok := strings.CutPrefix(storeKey, workload.Prefix+"manifests/"); ok {
		o.Kind, o.Key, _ = strings.Cut(key, "/")
	}
	return o
}

// explainMissingReplica returns why the local replica cannot be read, or "".
func (n *sources) explainMissingReplica(rows string) string {
	if n.ctx.Err() != nil {
		return "This node has stopped."
	} else if n.Store == nil {
		return "A worker has no " + rows + ", and only its share of the rest. A server shows all."
	}
	return ""
}

// listSets puts those in trouble first. It reads the local replica, since only the node that leads has a cache of the
// statuses.
func (n *sources) listSets() pageList[pageSet] {
	if why := n.explainMissingReplica("workloads"); why != "" {
		return unavailableList[pageSet](why)
	}

	var troubled, others []*pageSet
	oldest := map[pageObject]raftstore.Revision{}
	for row, err := range workload.Statuses(n.Store).All(n.ctx, raftstore.Local()) {
		if err != nil {
			return unavailableList[pageSet](err.Error())
		}

		s := row.Value
		set := &pageSet{
			Name:      clipText(setNameOfOwner(row.Key)),
			Kind:      s.Kind,
			State:     s.State,
			Message:   clipText(s.Message),
			Replicas:  s.Replicas,
			PodCounts: s.PodCounts,
			Taken:     s.Taken,
			Scheduled: s.Scheduled,
			Unread:    clipDetails(s.Unread, clipText),
			Trouble: s.Troubled > 0 || s.State == workload.Stalled || s.State == workload.JobFailed ||
				s.State == workload.Invalid,
			Object:    objectOfOwner(row.Key, s.Kind),
			created:   s.Created,
			started:   s.Started,
			templates: s.Templates,
			hasOwnFailure: s.State == workload.Invalid || s.State == workload.JobFailed || s.Refusal != "" ||
				s.Memory.Failure != "",
		}
		if len(s.Templates) > 0 {
			set.Revision = s.Templates[len(s.Templates)-1].Number
		}

		if set.Trouble {
			troubled = append(troubled, set)
		} else {
			others = append(others, set)
		}

		oldest[set.Object] = min(cmp.Or(oldest[set.Object], s.Created), s.Created)
	}

	all := make([]pageSet, 0, len(troubled)+len(others))
	for _, set := range slices.Concat(troubled, others) {
		if set.created != oldest[set.Object] { // of a Set and a manifest with one name, the API has the older
			set.Object = pageObject{}
		}
		all = append(all, *set)
	}

	return pageList[pageSet]{Items: all}
}

func (s scope) showsSet(set *pageSet) bool {
	if resource := setResources[set.Object.Kind]; resource != "" {
		return s.mayList(resource) && s.covers(set.Object.Key)
	}
	return s.showsGlobal(anyResource)
}

// resolveSetName lets an address name any set as namespace/name, or as kind/namespace/name.
func (s *snapshot) resolveSetName(q query) string {
	kind, key, _ := strings.Cut(q.name, "/")

	var workloads, autoscalers []string
	for i := range s.sets.Items {
		set := &s.sets.Items[i]
		isMeant := set.Object.Key == q.name || set.Object.Key == key && strings.EqualFold(set.Object.Kind, kind)
		switch {
		case !q.showsSet(set):
		case set.Name == q.name:
			return set.Name
		case isMeant && set.Object.Kind == "HorizontalPodAutoscaler": // it often has the name of its workload
			autoscalers = append(autoscalers, set.Name)
		case isMeant:
			workloads = append(workloads, set.Name)
		}
	}

	switch {
	case len(workloads) > 0:
		return slices.Min(workloads) // the order of the list changes with the sets' states
	case len(autoscalers) > 0:
		return autoscalers[0]
	}

	return q.name
}

func (s *snapshot) visibleSets(q query) []pageSet {
	all := keepIf(s.sets.Items, func(set *pageSet) bool {
		return (q.kind == "" || set.Name == q.name) && q.showsSet(set)
	})
	for i := 0; i < len(all) && !q.mayList(podResource); i++ {
		all[i].Message = "" // it quotes those of pods
	}
	return all
}

func (s *snapshot) describeSets(q query, c *census) pageList[pageSet] {
	if !q.mayListAny(setResources) {
		return forbiddenList[pageSet]()
	} else if s.sets.Unavailable != "" {
		return s.sets
	}

	all := s.visibleSets(q)
	list := newPageList(len(all), keepUrgent(all, maxShownSets, func(s pageSet) bool {
		return s.Trouble || s.State != workload.Complete
	}))

	for i := range list.Items {
		list.Items[i].Explanation = s.explainSet(q, &list.Items[i], c)
	}

	list.States, list.Troubled = map[string]int{}, map[string]int{}
	for i := range all {
		list.States[string(all[i].State)]++
		if all[i].Trouble {
			list.Troubled[string(all[i].State)]++
		}
	}

	return list
}
