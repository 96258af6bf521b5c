package page

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestProblemsFollowFromTheStatus(t *testing.T) {
	type status = workload.PodStatus
	process := &workload.Exit{Code: 2, Message: "exit status 2; Node.Logs has its output"} // of v0.4.0
	crash := &workload.Exit{Code: 1, Cause: cause.Exited, Message: "in any words"}

	for _, c := range []struct {
		status               status
		problem, explanation string
	}{
		{status{Exit: process, Restarts: 3}, "Crash loop", "Crashed with exit code 2, 3 times. See the log."},
		{status{Exit: crash, Restarts: 13}, "Crash loop", "Crashed with exit code 1, 13 times. See the log."},
		{status{Exit: &workload.Exit{Code: 1, Message: "why"}, Restarts: 1}, "Crash loop", "Crashed once: why"},
		{status{Exit: crash, Restarts: 1, Started: time.Now()}, "", ""},
		{status{Exit: crash, Restarts: 1, Reason: "ImagePullBackOff"}, "No image", ""},
		{status{Exit: crash, Phase: workload.Failed}, "", "Crashed with exit code 1. See the log."},
		{status{Exit: &workload.Exit{Reason: "ImageChanged"}, Restarts: 1}, "", ""},
		{status{Reason: "CreateContainerConfigError"}, "Cannot start", ""},
		{
			status{Containers: []workload.ContainerStatus{
				{Name: "init", Exit: &workload.Exit{}, Restarts: 1},
				{Name: "db", Exit: &workload.Exit{Reason: "OOMKilled", Message: "why"}, Restarts: 2, Message: "any"},
			}},
			"Out of memory", "Container db: Ran out of memory 2 times (why).",
		},
	} {
		c.status.Node, c.status.Message = "n1", "any"
		p := listPod("shop/web", &workload.Pod{Status: c.status})

		got := new(snapshot).describePod(query{}, &p)
		if got.Problem != c.problem || got.Explanation != c.explanation {
			t.Errorf("got %q and %q; want %q and %q", got.Problem, got.Explanation, c.problem, c.explanation)
		}
	}
}

func TestRequestThatNoNodeCanMeet(t *testing.T) {
	s := &snapshot{largest: largestOffers([]*pageNode{
		{RunsPods: true, offered: map[string]int64{"cpu": 2000, "memory": 3 << 29}},
		{offered: map[string]int64{"cpu": 96000}},
	})}

	for want, requests := range map[string]map[string]int64{
		"Needs 64 CPUs; the largest node has 2.":               {"cpu": 64000},
		"Needs 8 GiB of memory; the largest node has 1.5 GiB.": {"cpu": 1, "memory": 8 << 30},
		"Needs 1 of example.com/gpu; no node has any.":         {"example.com/gpu": 1},
		"": {"cpu": 2000},
	} {
		if got := s.explainSize(query{}, requests); got != want {
			t.Errorf("got %q; want %q", got, want)
		}
	}

	got := s.explainSize(query{scope: scope{hasLogin: true}}, map[string]int64{"cpu": 2500})
	if got != "Needs 2.5 CPUs; no node has that much." {
		t.Errorf("one who may not list nodes gets %q", got)
	}
}

func TestSetIsFoundWithAndWithoutItsKind(t *testing.T) {
	s := &snapshot{sets: pageList[pageSet]{Items: []pageSet{
		{Name: "Deployment/shop/web", Object: pageObject{"Deployment", "shop/web"}},
		{Name: "HorizontalPodAutoscaler/shop/db", Object: pageObject{"HorizontalPodAutoscaler", "shop/db"}},
		{Name: "StatefulSet/shop/db", Object: pageObject{"StatefulSet", "shop/db"}},
		{Name: "Job/shop/api", Object: pageObject{"Job", "shop/api"}},
		{Name: "shop/api", Object: pageObject{"Deployment", "shop/api"}},
	}}}

	for asked, want := range map[string]string{
		"shop/web":            "Deployment/shop/web",
		"deployment/shop/web": "Deployment/shop/web",
		"shop/db":             "StatefulSet/shop/db",
		"shop/api":            "shop/api",
		"Deployment/shop/api": "shop/api",
		"shop/none":           "shop/none",
	} {
		if got := s.resolveSetName(query{name: asked}); got != want {
			t.Errorf("%s leads to %s; want %s", asked, got, want)
		}
	}
}

func TestStatesOfAPodThatKeepsItsFiles(t *testing.T) {
	paused := &workload.PauseStatus{Report: workload.PauseReport{Paused: true}}
	for _, c := range []struct {
		status workload.PodStatus
		want   string
	}{
		{workload.PodStatus{Node: "n1", Pause: paused, Cause: cause.NodeNotReady}, "NotReady"},
		{workload.PodStatus{Node: "n1", Phase: workload.Failed, Stop: workload.Save, Cause: cause.Saving}, "Stopping"},
		{workload.PodStatus{Node: "n1", Phase: workload.Failed, Stop: workload.Save, Cause: cause.SaveFailed}, "NotReady"},
		{workload.PodStatus{Phase: workload.Succeeded, Cause: cause.Saved}, "Saved"},
	} {
		c.status.Message, c.status.Exit = "why", &workload.Exit{Code: 137, Message: "earlier"}
		p := listPod("shop/box", &workload.Pod{KeepFiles: true, Status: c.status})

		got := new(snapshot).describePod(query{}, &p)
		if got.State != c.want || got.Message != "why" || got.Problem != "" {
			t.Errorf("with %s the page has %+v; want %s", c.status.Cause, got, c.want)
		}
	}
}
