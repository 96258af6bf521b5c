package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestInvalidSetsNameTheField(t *testing.T) {
	scaled := func(a Autoscale) Set { return Set{Autoscale: &a} }
	queue := []Target{{Metric: "queue", PerPod: 1}}
	for i, c := range []struct {
		path string
		set  Set
	}{
		{"kind", Set{Kind: "deployment"}},
		{"replicas", Set{Replicas: -1}},
		{"replicas", Set{Kind: Job, Replicas: 3}},
		{"retries", Set{Retries: 3}},
		{"paused", Set{Kind: DaemonSet, Paused: true}},
		{"strategy", Set{Kind: StatefulSet, Strategy: Recreate}},
		{"strategy", Set{Strategy: Recreate, MaxSurge: 1}},
		{"maxSurge", Set{MaxSurge: 1, Pod: Pod{AtMostOne: true}}},
		{"maxSurge", Set{Kind: DaemonSet, MaxSurge: 1, MaxUnavailable: 1}},
		{"maxUnavailable", Set{MaxUnavailable: Percent(101)}},
		{"maxUnavailable", Set{MaxUnavailable: Percent(-1)}},
		{"minReady", Set{MinReady: -1}},
		{"completions", Set{Kind: Job, Indexed: true}},
		{"concurrency", Set{Kind: CronJob, Schedule: "@daily", Concurrency: Replace, Pod: Pod{AtMostOne: true}}},
		{"schedule", Set{Kind: CronJob}},
		{"schedule", Set{Kind: CronJob, Schedule: "TZ=UTC"}},
		{"schedule", Set{Kind: CronJob, Schedule: "61 * * * *"}},
		{"timeZone", Set{Kind: CronJob, Schedule: "@daily", TimeZone: "Mars/Olympus"}},
		{"claims[1].name", Set{Kind: StatefulSet, Claims: []Claim{{Name: "a"}, {Name: "a"}}}},
		{"autoscale.max", scaled(Autoscale{Targets: queue})},
		{"autoscale.min", scaled(Autoscale{Min: 3, Max: 2, Targets: queue})},
		{"autoscale.targets[0]", scaled(Autoscale{Max: 2, Targets: []Target{{Metric: "q", Value: math.NaN()}}})},
		{"autoscale.up.rates[0].per", scaled(Autoscale{Max: 2, Targets: queue, Up: ScalingRules{Rates: []ScalingRate{{Pods: 1}}}})},
		{"pod", Set{Pod: Pod{Name: "named"}}},
		{"pod", Set{Pod: Pod{Data: json.RawMessage("{")}}},
		{"pod", Set{Pod: Pod{Image: strings.Repeat("x", maxPodBytes)}}},
		{"pod.restart", Set{Pod: Pod{Restart: Never}}},
		{"pod.restart", Set{Kind: Job, Pod: Pod{Restart: Always}}},
		{"pod.env", Set{Pod: Pod{Env: map[string]string{"A=B": ""}}}},
		{"pod.ports[0].port", Set{Pod: Pod{Ports: []clusterparts.PodPort{{Name: "http"}}}}},
		{"pod.readiness.port", Set{Pod: Pod{Readiness: &Probe{HTTP: "/"}}}},
		{"pod.liveness.successes", Set{Pod: Pod{Liveness: &Probe{Successes: 2}}}},
		{"pod.limits[cpu]", Set{Pod: Pod{Requests: scheduler.Resources{"cpu": 2}, Limits: scheduler.Resources{"cpu": 1}}}},
		{"pod.metadata.labels", Set{Pod: Pod{Labels: clusterparts.Labels{"a b": ""}}}},
	} {
		_, err := Plan(Input{Key: "default/app", Set: c.set})
		if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || !strings.HasPrefix(field.Path, c.path) {
			t.Errorf("case %d, %s: %v", i, c.path, err)
		}
	}

	for _, key := range []string{"app", "Default/app", "default/App", "default/" + strings.Repeat("a", 64)} {
		if _, err := Plan(Input{Key: key}); err == nil {
			t.Errorf("%q is accepted", key)
		}
	}
}

// fullTemplate uses every type that a template can hold.
func fullTemplate() Pod {
	selector, _ := clusterparts.ParseSelector("app=web,tier in (a,b)")
	nodes := scheduler.NodeTerm{Labels: []clusterparts.Requirement{{Key: "disk", Operator: clusterparts.OpExists}}}
	pods := scheduler.PodTerm{Selector: selector, TopologyKey: clusterparts.LabelZone}
	return Pod{
		Labels:          clusterparts.Labels{"owner": "x", "origin": "y"},
		Command:         []string{"/bin/web", `,"origin":`},
		Data:            json.RawMessage(`{"a":1,"origin":{}}`),
		Ports:           []clusterparts.PodPort{{Name: "http", Port: 80}},
		Grace:           time.Second,
		Readiness:       &Probe{HTTP: "/"},
		Tolerations:     []scheduler.Toleration{{Key: "k", Operator: scheduler.OpExists}},
		NodeAffinity:    []scheduler.NodeTerm{nodes},
		PodAntiAffinity: []scheduler.PodTerm{pods},
		Spread:          []scheduler.Spread{{MaxSkew: 1, TopologyKey: clusterparts.LabelZone, Selector: selector}},
		HostPorts:       []scheduler.HostPort{{IP: netip.MustParseAddr("10.0.0.1"), Port: 80}},
		PreferNodes:     []scheduler.PreferredNodes{{Weight: 1, Term: nodes}},
		PreferPods:      []scheduler.PreferredPods{{Weight: 1, Term: pods}},
		Share:           scheduler.Share{Resource: "nvidia.com/gpu", Milli: 500},
	}
}

func FuzzPodDecoder(f *testing.F) {
	changes, _ := Plan(Input{
		Key:   "default/app",
		Owner: "/o",
		Set:   Set{Replicas: 2, Pod: fullTemplate()},
		Now:   modelEpoch,
	})

	changes.Create[1].Status = PodStatus{
		Created:    modelEpoch,
		Node:       "n1",
		Placement:  70,
		Stop:       Move,
		Phase:      Running,
		Ready:      true,
		ReadySince: modelEpoch,
		Addrs:      []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")},
		Exit:       &Exit{Code: 1},
		Message:    "\"é\"",
	}

	for _, p := range changes.Create {
		if data, _ := json.Marshal(p); newPodDecoder().decodeWithTemplate(data) == nil {
			f.Errorf("the slow way is needed for %s", data)
		}
	}

	bare := Pod{Namespace: "a", Name: "bare", Labels: clusterparts.Labels{"a": "", "owner": "", "z": ""}}
	running, twin, other := bare, bare, fullTemplate()
	running.Status = changes.Create[1].Status
	twin.Name, twin.Status.Created = "twin", modelEpoch
	other.Namespace, other.Name, other.Status.Created = "b", "other", modelEpoch

	for _, p := range []Pod{running, twin, other} {
		if data, _ := json.Marshal(p); new(bareDecoder).decode(data) == nil {
			f.Errorf("the slow way is needed for %s", data)
		}
	}

	remote := bare
	remote.Status = PodStatus{Node: "n1", Addrs: running.Status.Addrs, Ready: true}

	for _, p := range append(changes.Create, bare, running, twin, other, remote) {
		data, _ := json.Marshal(p)
		f.Add(data)
		var sorted map[string]any // as a program writes it that had to keep unknown members
		json.Unmarshal(data, &sorted)
		data, _ = json.Marshal(sorted)
		f.Add(data)
	}

	f.Add([]byte(`null`))
	f.Add([]byte(`{"namespace":"a","image":"first","owner":"o","name":"n","origin":{},"grace":1}`))

	d, decode := newPodDecoder(), NewPodDecoder()
	f.Fuzz(func(t *testing.T, data []byte) {
		var want *Pod
		unpack, err := d.decodePod(data)
		got, wantErr := unpack(nil), json.Unmarshal(data, &want)
		if (err == nil) != (wantErr == nil && want != nil) || err == nil && !reflect.DeepEqual(got, want) {
			t.Errorf("%+v, %v\nwant %+v, %v", got, err, want, wantErr)
		}

		got, err = decode(data)
		if (err == nil) != (wantErr == nil) || err == nil && want != nil && !reflect.DeepEqual(got, want) {
			t.Errorf("NewPodDecoder: %+v, %v\nwant %+v, %v", got, err, want, wantErr)
		}
	})
}

// Whatever set is valid gives valid pods, and no panic.
func FuzzPlan(f *testing.F) {
	f.Add(`{"replicas": 2, "maxSurge": "50%", "pod": {"service": "s", "ports": [{"port": 1}]}}`)
	f.Add(`{"kind": "StatefulSet", "replicas": 2, "unordered": true, "claims": [{"name": "d"}], "firstOrdinal": 9}`)
	f.Add(`{"kind": "CronJob", "schedule": "*/5 1-3 * JAN ?", "timeZone": "Asia/Tokyo", "completions": 2, "indexed": true}`)
	f.Add(`{"kind": "DaemonSet", "maxUnavailable": 3}`)
	f.Add(`{"autoscale": {"max": 3, "targets": [{"metric": "m", "value": 1e-300}], "up": {"rates": [{"pods": "1%", "per": 1000000}]}}}`)

	f.Fuzz(func(t *testing.T, text string) {
		in := Input{Key: "default/app", Owner: "/o", Now: modelEpoch, Limit: 5, Nodes: []scheduler.Node{{Name: "n"}}}
		in.Readings = map[string]Readings{"m": {Set: new(1e300)}}
		if json.Unmarshal([]byte(text), &in.Set) != nil {
			return
		}

		for range 3 {
			c, err := Plan(in)
			if err != nil {
				return
			}

			for _, p := range c.Create {
				err = errors.Join(err, p.Validate())
			}

			for name, job := range c.CreateJobs {
				err = errors.Join(err, validateSet("default/"+name, &job))
			}

			if _, encodeErr := json.Marshal(c.Status); err != nil || encodeErr != nil {
				t.Fatal(err, encodeErr)
			}

			in.Pods, in.Status, in.Now = append(in.Pods, c.Create...), c.Status, in.Now.Add(48*time.Hour)
		}
	})
}

func TestAmountJSON(t *testing.T) {
	for text, want := range map[string]string{
		`3`:     "3",
		`"25%"`: "25%",
		`"0%"`:  "0%",
		`"3"`:   "",
		`-1`:    "",
		`"x%"`:  "",
		`1.5`:   "",
	} {
		var a Amount
		err := json.Unmarshal([]byte(text), &a)
		again, _ := json.Marshal(a)
		if (err != nil) != (want == "") || err == nil && (fmt.Sprint(a) != want || string(again) != text) {
			t.Errorf("%s: %v, %v", text, a, err)
		}
	}
}
