package page

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// pageDetail is the subject of a view. The state's pods, events and load are then its own.
type pageDetail struct {
	Unavailable string `json:"unavailable,omitempty"` // why there is none

	Pod  *podDetail `json:"pod,omitempty"`
	Set  *setDetail `json:"set,omitempty"`
	Node *pageNode  `json:"node,omitempty"`

	Labels []string `json:"labels,omitempty"` // only with a login
}

type podDetail struct {
	pagePod
	ReadySince time.Time       `json:"readySince,omitzero"`
	Requests   pageAmounts     `json:"requests"`
	Limits     pageAmounts     `json:"limits"` // of the main container
	Ports      []string        `json:"ports,omitempty"`
	HostAddrs  []string        `json:"hostAddrs,omitempty"`
	Claims     []string        `json:"claims,omitempty"`
	Containers []pageContainer `json:"containers"`
}

type pageAmounts struct {
	CPU    int64 `json:"cpu,omitempty"` // millicores
	Memory int64 `json:"memory,omitempty"`
}

type pageContainer struct {
	Name     string    `json:"name"`
	Role     string    `json:"role,omitempty"`  // main, init or sidecar
	Image    string    `json:"image,omitempty"` // only with a login
	State    string    `json:"state"`
	Restarts int       `json:"restarts"`
	Message  string    `json:"message,omitempty"`
	Exit     *pageExit `json:"exit,omitempty"` // of its last run

	// These are as in pagePod.
	Problem     string `json:"problem,omitempty"`
	Explanation string `json:"explanation,omitempty"`
}

type pageExit struct {
	Code    int       `json:"code"`
	Reason  string    `json:"reason,omitempty"`
	Message string    `json:"message,omitempty"`
	Time    time.Time `json:"time"`
	Output  string    `json:"output,omitempty"` // only with a login, since it may be a part of the log
}

type setDetail struct {
	pageSet
	Started   time.Time      `json:"started,omitzero"`
	Revisions []pageRevision `json:"revisions,omitempty"` // the newest first
}

type pageRevision struct {
	Number  int       `json:"number"`
	Hash    string    `json:"hash"`
	Created time.Time `json:"created,omitzero"`
	Active  int       `json:"active"`
	Ready   int       `json:"ready"`
}

// describeDetail does not tell what is hidden from what does not exist.
func (s *snapshot) describeDetail(q query, nodes []*pageNode, c *census) *pageDetail {
	d, labels := &pageDetail{}, clusterparts.Labels(nil)
	switch q.kind {
	case "pod":
		if p := s.findPod(q.name); p != nil && q.mayList(podResource) && q.covers(q.name) {
			d.Pod, labels = p.describeWhole(s.describePod(q, p), q.hasLogin), p.pod.Labels
		}
	case "set":
		if found := s.visibleSets(q); len(found) > 0 {
			d.Set = found[0].describeWhole()
			d.Set.Explanation = s.explainSet(q, &found[0], c)
		}
	case "node":
		if len(nodes) > 0 {
			d.Node = &fillNodes(q, nodes, c)[0]
			if v := s.view; v != nil {
				row, _ := v.Nodes.Get(q.name)
				labels = row.Value.AllLabels()
			}
		}
	}

	noun := q.kind
	if noun == "set" {
		noun = "workload"
	}

	switch isMissing := d.Pod == nil && d.Set == nil && d.Node == nil; {
	case isMissing && q.hasLogin:
		d.Unavailable = "There is no such " + noun + " among those that your roles and the chosen namespace show."
	case isMissing:
		d.Unavailable = cmp.Or(s.unloaded, "This node knows no such "+noun+".")
	case q.hasLogin:
		for _, key := range slices.Sorted(maps.Keys(labels))[:min(len(labels), maxShownInView)] {
			d.Labels = append(d.Labels, clipText(key+"="+labels[key]))
		}
	}

	return d
}

func (set *pageSet) describeWhole() *setDetail {
	d := &setDetail{pageSet: *set, Started: set.started}
	for _, t := range slices.Backward(set.templates[max(len(set.templates)-maxShownInView, 0):]) {
		d.Revisions = append(d.Revisions, pageRevision{t.Number, t.Hash, t.Created, t.Active, t.Ready})
	}
	return d
}

func (p *listedPod) describeWhole(summary pagePod, hasLogin bool) *podDetail {
	pod := p.pod
	d := &podDetail{
		pagePod:    summary,
		ReadySince: pod.Status.ReadySince,
		Claims:     clipDetails(pod.Claims, clipText),
		Requests:   pageAmounts{pod.Requests["cpu"], pod.Requests["memory"]},
		Limits:     pageAmounts{pod.Limits["cpu"], pod.Limits["memory"]},
		Ports: clipDetails(pod.Ports, func(p clusterparts.PodPort) string {
			return formatServicePort(clusterparts.ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port})
		}),
	}

	for _, addr := range pod.Status.HostAddrs {
		if addr.IsValid() && len(pod.Status.Addrs) > 0 && len(d.HostAddrs) < maxShownInView {
			d.HostAddrs = append(d.HostAddrs, addr.String())
		}
	}

	all := pod.AllContainers()
	for i, c := range all[:min(len(all), maxShownInView)] {
		item := pageContainer{Name: c.Name, State: p.state.String(), Restarts: pod.Status.Restarts}
		exit := pod.Status.Exit
		k := slices.IndexFunc(pod.Status.Containers, func(s workload.ContainerStatus) bool { return s.Name == c.Name })
		if k >= 0 {
			s := &pod.Status.Containers[k]
			item.State = summarizeContainerState(s)
			item.Restarts = s.Restarts
			item.Message = clipText(s.Message)
			item.Problem, item.Explanation = problemOf(s), explainContainer(s)
			exit = s.Exit
		} else {
			item.Problem = summary.Problem
		}

		switch {
		case c.Sidecar:
			item.Role = "sidecar"
		case i < len(pod.Init):
			item.Role = "init"
		case i == len(pod.Init):
			item.Role = "main"
		}

		if exit != nil {
			item.Exit = &pageExit{
				Code:    exit.Code,
				Reason:  clipText(exit.Reason),
				Message: clipText(exit.Message),
				Time:    exit.Time,
			}
		}

		if hasLogin {
			item.Image = clipText(c.Image)
			if exit != nil {
				item.Exit.Output = clipText(exit.TerminationMessage)
			}
		}

		d.Containers = append(d.Containers, item)
	}

	return d
}

func summarizeContainerState(s *workload.ContainerStatus) string {
	switch {
	case s.Running && s.Ready:
		return "Ready"
	case s.Running && s.Message != "":
		return "NotReady"
	case s.Running:
		return "Starting"
	case s.Exit == nil:
		return "Pending"
	case s.Exit.Code == 0:
		return "Succeeded"
	}

	return "Failed"
}
