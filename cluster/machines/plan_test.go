package machines

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

func cpu(millis int64) scheduler.Resources { return scheduler.Resources{"cpu": millis} }

// newMachine has a pod for each of the requests.
func newMachine(name string, p phase, state state.NodeState, requests ...int64) machine {
	m := machine{name: name, record: record{Group: "small", Phase: p}}
	if state != "" {
		m.node = cluster.NodeInfo{
			Name:     name,
			Draining: p == draining,
			Status:   cluster.NodeStatus{State: state, Worker: true, RunsPods: true},
		}
		m.node.Status.Resources = cpu(1000)
	}

	for i, millis := range requests {
		m.pods = append(m.pods, &workload.Pod{
			Namespace: "default",
			Name:      fmt.Sprint(name, i),
			Requests:  cpu(millis),
			Origin:    workload.Origin{Kind: workload.Deployment},
			Status:    workload.PodStatus{Node: name},
		})
	}

	return m
}

// newPlanner has so many pending pods, of which two fit on a small machine. Idle machines have been so for long.
func newPlanner(t *testing.T, pending int, all ...machine) planner {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}

	p := planner{machines: all, Config: &Config{Provider: Processes{}, Groups: []Group{
		{Name: "small", Max: 4, Resources: cpu(1000)}, {Name: "dear", Max: 2, Resources: cpu(1000), Price: 2},
	}}}
	check(p.defaultAndValidate())

	p.fork, _ = scheduler.New(scheduler.Config{})
	for i, m := range all {
		if m.node.Status.State.HasLease() {
			check(p.fork.SetNode(m.node.ForScheduler()))
		}
		for _, pod := range m.pods {
			check(p.fork.SetPod(pod.ForScheduler()))
		}
		if m.isIdle(p.IdleBelow) {
			all[i].idleFor = time.Hour
		}
	}

	for i := range pending {
		check(p.fork.SetPod(scheduler.Pod{Namespace: "default", Name: fmt.Sprint("pending", i), Requests: cpu(500)}))
	}

	return p
}

func TestPlan(t *testing.T) {
	up := func(name string, requests ...int64) machine { return newMachine(name, joined, cluster.Up, requests...) }
	with := func(m machine, change func(*machine)) machine { change(&m); return m }
	late := func(m *machine) { m.inPhaseFor = time.Hour }
	unlisted := func(m *machine) { m.WasListed, m.missed = true, 2 }
	hasData := func(m *machine) { m.hasData = true }
	kept := func(m *machine) { m.node.Labels = clusterparts.Labels{LabelKeep: ""} }
	tainted := func(m *machine) { m.node.Taints = []scheduler.Taint{{Key: "gpu", Effect: scheduler.NoSchedule}} }
	full := func(m *machine) { m.node.Status.Conditions = map[string]string{"DiskPressure": "full"} }
	coming, down := newMachine("a", created, ""), newMachine("a", joined, cluster.Down)
	type all = []machine

	for _, tt := range []struct {
		name     string
		pending  int
		machines all
		change   func(*planner)
		want     string
	}{
		{"the cheaper group grows", 5, nil, nil, "small+3"},
		{"up to Max", 100, all{up("a", 1000)}, nil, "dear+2 small+3"},
		{"a paused group is passed over", 1, nil, func(p *planner) { p.paused = map[string]bool{"small": true} }, "dear+1"},
		{"those on their way count", 5, all{coming, newMachine("b", created, cluster.Starting)}, nil, "small+1"},
		{"also while the scheduler lags", 2, all{newMachine("a", created, cluster.Up)}, func(p *planner) { p.fork.DeleteNode("a") }, ""},
		{"a real machine corrects the template", 4, all{up("a", 1000)}, func(p *planner) { p.Groups[0].Resources = cpu(9000) }, "small+2"},
		{"one that takes no pod brings no more", 1, all{with(up("a"), tainted)}, nil, "a:Draining"},
		{"nor does one with a condition", 1, all{with(up("a"), full)}, nil, "a:Draining"},
		{"a cordoned one does not count", 1, all{with(up("a"), func(m *machine) { m.node.Cordoned = true })}, nil, "small+1"},
		{"Min, without a scheduler", 0, all{coming}, func(p *planner) { p.Groups[0].Min, p.fork = 3, nil }, "small+2"},

		{"it joins", 0, all{newMachine("a", created, cluster.Up)}, nil, "a:Joined"},
		{"it is listed late", 0, all{with(coming, func(m *machine) { m.missed = 9 })}, nil, ""},
		{"it never joins", 0, all{with(coming, late)}, nil, "a:Deleting"},
		{"it is gone", 0, all{with(down, unlisted)}, nil, "a:Deleting"},
		{"one list is no proof", 0, all{with(down, func(m *machine) { m.WasListed, m.missed = true, 1 })}, nil, ""},
		{"a lease outweighs the list", 0, all{with(up("a", 900), unlisted)}, nil, ""},
		{"it is gone with data", 0, all{with(with(down, unlisted), hasData)}, nil, ""},
		{"it stays lost", 0, all{with(newMachine("a", joined, cluster.Lost), func(m *machine) { m.lostFor = time.Hour })}, nil, "a:Deleting"},
		{"it appears after its deletion", 0, all{with(newMachine("a", deleted, ""), func(m *machine) { m.isListed = true })}, nil, "a:Deleting"},
		{"it is promoted", 0, all{with(up("a"), func(m *machine) { m.node.Status.Worker = false })}, nil, "a:"},

		{"empty ones go together, down to Min", 0, all{up("a"), up("b"), up("c")}, func(p *planner) { p.Groups[0].Min = 1 }, "a:Draining b:Draining"},
		{"others go one at a time", 0, all{up("a", 100), up("b", 100), up("c", 100)}, nil, "a:Draining"},
		{"no pod counts on one that goes", 0, all{up("a", 100), up("b")}, nil, "b:Draining"},
		{"its pod fits nowhere else", 0, all{up("a", 400), up("b", 700)}, nil, ""},
		{"a Job stays", 0, all{with(up("a", 100), func(m *machine) { m.pods[0].Origin.Kind = workload.Job }), up("b", 500)}, nil, ""},
		{"data stays", 0, all{with(up("a"), hasData)}, nil, ""},
		{"the label keeps it", 0, all{with(up("a"), func(m *machine) { m.node.Labels = clusterparts.Labels{LabelKeep: ""} })}, nil, ""},
		{"also at the last moment", 0, all{with(newMachine("a", deleting, cluster.Up), kept)}, nil, "a:Joined"},
		{"also if it is late", 0, all{with(with(newMachine("a", created, cluster.Starting), late), kept)}, nil, "a:Joined"},
		{"a cordon keeps it", 0, all{with(up("a"), func(m *machine) { m.node.Cordoned = true })}, nil, ""},
		{"it is drained", 0, all{newMachine("a", draining, cluster.Up)}, nil, "a:Deleting"},
		{"data arrives during the drain", 0, all{with(newMachine("a", draining, cluster.Up), hasData)}, nil, "a:Joined"},
		{"the drain is stuck", 0, all{with(newMachine("a", draining, cluster.Up, 100), late)}, nil, "a:Joined"},
	} {
		p := newPlanner(t, tt.pending, tt.machines...)
		if tt.change != nil {
			tt.change(&p)
		}

		plan, err := p.makePlan()
		var got []string
		for _, t := range plan.transitions {
			got = append(got, t.name+":"+string(t.to))
		}

		for _, group := range slices.Sorted(maps.Keys(plan.add)) {
			got = append(got, fmt.Sprint(group, "+", plan.add[group]))
		}

		if err != nil || strings.Join(got, " ") != tt.want {
			t.Errorf("%s: %q, %v; want %q", tt.name, got, err, tt.want)
		}
	}
}

func TestConfigNamesEachInvalidField(t *testing.T) {
	cfg := Config{
		Join:      []string{"x"},
		Interval:  -1,
		Timeout:   1,
		IdleAfter: -2,
		IdleBelow: math.NaN(),
		Groups:    []Group{{Min: -1, Price: -1}},
	}

	_, err := Addon(cfg).Open(&cluster.Node{})
	for path := range strings.FieldsSeq(
		"Provider Join[0] Interval Timeout IdleAfter IdleBelow [0].Name [0].Min [0].Max [0].Resources [0].Price",
	) {
		if err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("no %s in %v", path, err)
		}
	}
}
