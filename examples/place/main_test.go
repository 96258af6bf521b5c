package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

func runPlace(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	status = run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return status, out.String(), errs.String()
}

// normalizedLines splits text into lines and removes the column padding.
func normalizedLines(text string) (lines []string) {
	for l := range strings.Lines(text) {
		lines = append(lines, strings.Join(strings.Fields(l), " "))
	}
	return lines
}

func TestExplain(t *testing.T) {
	want := []string{
		"POD NODE",
		"shop/running-0 n1 already bound",
		"shop/web-0 n2 placed",
		"shop/cache-0 - 0/3 nodes: 1 too little cpu, 1 without label disk=ssd, 1 taint role=db:NoSchedule",
		"shop/db-0 n3 placed; ignored: claim db-0",
		"shop/lost-0 n9 node not found",
		"",
		"NODE CPU MEMORY PODS",
		"n1 1500m of 4 1Gi of 8Gi 1 of 110",
		"n2 500m of 2 512Mi of 4Gi 1 of 110",
		"n3 6 of 8 8Gi of 16Gi 1 of 110",
	}
	if status, out, errs := runPlace(t, "", "explain", "testdata"); status != exitPending ||
		!slices.Equal(normalizedLines(out), want) || errs != "" {
		t.Errorf("status %d, %s%s", status, out, errs)
	}

	status, out, _ := runPlace(t, "", "explain", "-json", "testdata/shop.yaml")
	placed := map[string]string{}
	for l := range strings.Lines(out) {
		var a podResult
		if err := json.Unmarshal([]byte(l), &a); err != nil {
			t.Fatal(err)
		}
		if a.Placed {
			placed[a.Pod] = a.Node
		}
	}

	if status != exitPending || len(placed) != 2 || placed["shop/web-0"] != "n2" || placed["shop/db-0"] != "n3" ||
		strings.Count(out, "\n") != 5 {
		t.Errorf("-json: status %d, %s", status, out)
	}
}

func TestExplainPod(t *testing.T) {
	for _, c := range []struct {
		pod    string
		status int
		want   []string
	}{
		{"shop/web-0", exitOK, []string{"n1 feasible", "n2 selected", "n3 taint role=db:NoSchedule"}},
		{"shop/cache-0", exitPending, []string{
			"n1 too little cpu: asks for 3, 2500m is left",
			"n2 without label disk=ssd", "n2 too small in cpu: asks for 3, the node has 2",
			"n3 taint role=db:NoSchedule", "n3 without label disk=ssd", "n3 too little cpu: asks for 3, 2 is left",
		}},
		{"shop/running-0", exitOK, []string{"shop/running-0 is on n1"}},
		{"shop/job-0", exitOK, []string{"shop/job-0 is finished or terminating: it is not placed"}},
		{"shop/none", exitUsage, nil},
	} {
		status, out, errs := runPlace(t, "", "explain", "-pod", c.pod, "testdata")
		if status != c.status || !slices.Equal(normalizedLines(out), c.want) ||
			(errs != "") != (c.status == exitUsage) {
			t.Errorf("%s: status %d, %s%s", c.pod, status, out, errs)
		}
	}
}

func TestFeasible(t *testing.T) {
	const cluster = `{"apiVersion":"v1","kind":"List","items":[
{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"shop","labels":{"team":"x"}}},
{"apiVersion":"policy/v1","kind":"PodDisruptionBudget","metadata":{"namespace":"shop","name":"b"},"spec":{"selector":{"matchLabels":{"app":"old"}}},"status":{"disruptionsAllowed":0}},
{"apiVersion":"v1","kind":"Node","metadata":{"name":"n1"},"status":{"allocatable":{"cpu":"2","pods":"9"}}},
{"apiVersion":"v1","kind":"Node","metadata":{"name":"n2"},"status":{"allocatable":{"cpu":"2","pods":"9"}}},
{"apiVersion":"v1","kind":"Node","metadata":{"name":"n3"},"spec":{"unschedulable":true},"status":{"allocatable":{"cpu":"9","pods":"9"}}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"old","labels":{"app":"old"}},"spec":{"nodeName":"n1","containers":[{"name":"a","resources":{"requests":{"cpu":"2"}}}]}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"other"},"spec":{"nodeName":"n2","containers":[{"name":"a","resources":{"requests":{"cpu":"1"}}}]}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"small"},"spec":{"containers":[{"name":"a","resources":{"requests":{"cpu":"1"}}}]}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"large"},"spec":{"priority":5,"containers":[{"name":"a","resources":{"requests":{"cpu":"2"}}}]}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"gated"},"spec":{"schedulingGates":[{"name":"x/y"}],"containers":[{"name":"a"}]}}]}`

	want := []string{
		`{"pod":"shop/small","feasible":["n2"],"refused":{"n1":{"plugin":"NodeResourcesFit","why":"too little cpu"},"n3":{"plugin":"NodeUnschedulable","why":"cordoned"}},"goes":"n2"}`,
		`{"pod":"shop/large","feasible":[],"refused":{"n1":{"plugin":"NodeResourcesFit","why":"too little cpu"},"n2":{"plugin":"NodeResourcesFit","why":"too little cpu"},"n3":{"plugin":"NodeUnschedulable","why":"cordoned"}},"preempts":{"node":"n2","victims":["shop/other"]}}`,
		`{"pod":"shop/gated","feasible":["n1","n2"],"refused":{"n3":{"plugin":"NodeUnschedulable","why":"cordoned"}},"waits":"scheduling gates"}`,
	}

	status, out, errs := runPlace(t, cluster, "feasible")
	if status != exitPending || errs != "" || !slices.Equal(strings.Split(strings.TrimSpace(out), "\n"), want) {
		t.Errorf("status %d, %s%s", status, out, errs)
	}
}

func TestReplay(t *testing.T) {
	trace := []string{
		"replay", "-nodes", "testdata/nodes.csv", "-pods", "testdata/pods.csv", "-seeds", "2", "-policy",
		"BestFit,Packing",
	}
	status, out, errs := runPlace(t, "", trace...)

	lines := normalizedLines(out)
	if status != exitOK || errs != "" || len(lines) != 4 || lines[0] != "3 nodes with 12 nvidia.com/gpu, 51 pods" ||
		lines[1] != "percent given when asked for 80 90 100 110 120 130 a run" {
		t.Fatalf("status %d, %s%s", status, out, errs)
	}

	for i, name := range []string{"BestFit", "Packing"} {
		fields := strings.Fields(lines[2+i])
		before := 0.0
		for _, f := range fields[1:7] {
			g, err := strconv.ParseFloat(f, 64)
			if err != nil || g < before || g > 100 || g < 60 {
				t.Errorf("%s: %v", lines[2+i], err)
			}
			before = g
		}

		if fields[0] != name {
			t.Errorf("%q, want %s", lines[2+i], name)
		}
	}

	last := func(out string) string { // without the times
		return regexp.MustCompile(`[\d.]+m?s|\s+`).ReplaceAllString(out, " ")
	}

	if _, again, _ := runPlace(t, "", trace...); last(again) != last(out) {
		t.Errorf("the same seeds gave\n%s, then\n%s", out, again)
	}
	if _, other, _ := runPlace(t, "", append(trace, "-seed", "7")...); last(other) == last(out) {
		t.Error("seed 7 gave the same")
	}

	picture := filepath.Join(t.TempDir(), "p.svg")
	if status, _, errs := runPlace(t, "", append(trace, "-plot", picture)...); status != exitOK || errs != "" {
		t.Errorf("-plot: %d, %s", status, errs)
	}

	svg, err := os.ReadFile(picture)
	if err != nil || xml.Unmarshal(svg, new(struct{})) != nil || !strings.Contains(string(svg), "Packing") {
		t.Errorf("-plot: %v, %s", err, svg)
	}

	if status, _, _ := runPlace(t, "", append(trace, "-policy", "Random")...); status != exitFailed {
		t.Errorf("an unknown policy: status %d", status)
	}
}

// Pods that do not fit wait until others finish.
func TestReplayOnClock(t *testing.T) {
	dir := t.TempDir()
	nodes, pods := filepath.Join(dir, "nodes.csv"), filepath.Join(dir, "pods.csv.gz")
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	fmt.Fprint(z, `name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,creation_time,deletion_time,scheduled_time
a,1000,1,1,1000,,,,100,200,100
b,1000,1,1,1000,,,,110,150,120
c,1000,1,1,500,V1|V2,,,115,,
d,1000,1,1,500,V2,,,116,,
e,1000,1,2,1000,,,,117,500,
`)

	if err := z.Close(); err != nil {
		t.Fatal(err)
	}

	for name, text := range map[string]string{
		nodes: "sn,cpu_milli,memory_mib,gpu,model\nn1,8000,1000,1,V1\n",
		pods:  packed.String(),
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	// b waits for a, 90 s, and then runs 30 s; c waits for b, 115 s; d finds no such model, e no such node.
	const want = "at most 100.0 % of nvidia.com/gpu held at once; 2 pods waited, half of them more than 1m55s, one 1m55s; 2 never found room"
	status, out, errs := runPlace(t, "", "replay", "-clock", "-nodes", nodes, "-pods", pods)
	if status != exitOK || len(normalizedLines(out)) != 3 || normalizedLines(out)[1] != want {
		t.Errorf("status %d, %s%s", status, out, errs)
	}
}

// The traces that are not in the repository: see README.md.
func TestReplayTraces(t *testing.T) {
	dir := os.Getenv("CLUSTERPARTS_TRACES")
	if dir == "" {
		t.Skip("CLUSTERPARTS_TRACES names no folder with them")
	}

	// Published figures at 130 % demand.
	fgd := map[string]float64{"default": 95.39, "gpushare40": 94.15, "multigpu20": 95.65}
	for list, least := range fgd {
		status, out, errs := runPlace(t, "", "replay", "-seeds", "2", "-nodes", filepath.Join(dir,
			"openb_node_list_gpu_node.csv.gz"), "-pods", filepath.Join(dir, "openb_pod_list_"+list+".csv.gz"))
		t.Log(out)

		lines := normalizedLines(out)
		if status != exitOK || len(lines) < 4 {
			t.Fatalf("%s: status %d, %s%s", list, status, out, errs)
		}

		if g, err := strconv.ParseFloat(strings.Fields(lines[2])[6], 64); err != nil || g < least+0.1 {
			t.Errorf("%s: %v %% given", list, g)
		}
	}
}

func TestCommandLine(t *testing.T) {
	const replay = "replay -nodes testdata/nodes.csv -pods testdata/pods.csv -seeds 1 -policy BestFit,Balanced -o json"
	for args, want := range map[string]string{
		"-h":                       "usage: place command",
		"help replay":              "-seeds number",
		"version -o json":          `"name":"place"`,
		"completion bash":          "-policy",
		"explain testdata -bogus":  "-bogus",
		"explain testdata -o json": `{"pod":"shop/web-0","node":"n2","placed":true}`,
		"explain testdata -pod shop/web-0 -o json": `{"node":"n3","refused":["taint role=db:NoSchedule"]}`,
		"feasible testdata -o json":                `"goes":"n2"`,
		"feasible testdata -o text":                "shop/web-0: feasible on n1, n2; goes to n2",
		replay:                                     `{"policy":"Balanced","resource":"nvidia.com/gpu","nodes":3,"pods":51,`,
		replay + " -clock":                         `"policy":"Balanced"`,
	} {
		_, out, errs := runPlace(t, "", strings.Fields(args)...)
		if strings.Count(out+errs, want) != 1 {
			t.Errorf("place %s: want %s once in\n%s%s", args, want, out, errs)
		}
		for line := range strings.Lines(out) {
			if strings.Contains(args, "-o json") && !json.Valid([]byte(line)) {
				t.Errorf("place %s: not JSON: %s", args, line)
			}
		}
	}
}

func TestInvalidInput(t *testing.T) {
	const halfBad = "apiVersion: v1\nkind: Pod\nmetadata: {name: bad, namespace: shop}\nspec: {continers: []}\n---\napiVersion: v1\nkind: Node\nmetadata: {name: n1}\n" +
		"---\napiVersion: v1\nkind: Pod\nmetadata: {name: good, namespace: shop}\nspec: {containers: [{name: c, image: c}]}\n"

	status, out, errs := runPlace(t, halfBad, "explain")
	if status != exitFailed || !strings.Contains(out, "shop/good") || !strings.Contains(errs, "stdin:1: ") ||
		!strings.Contains(errs, "continers") {
		t.Errorf("a bad object beside good ones: status %d, %q, %q", status, out, errs)
	}

	dir := t.TempDir()
	file := func(name, text string) string {
		name = filepath.Join(dir, name)
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}

	empty, bad, none := file("empty", ""), file("bad", "sn,cpu_milli\na,1\nb,x\n"), file("none", "sn,cpu_milli\nn,0\n")
	idle, one := file("idle", "name\np\n"), file("one", "sn,cpu_milli\nn,1\n")
	for _, c := range []struct {
		args   string
		status int
		says   string
	}{
		{"", exitUsage, "usage: place command"},
		{"move", exitUsage, `no command "move"`},
		{"explain -h", exitOK, "usage: place explain"},
		{"explain -x", exitUsage, "-x"},
		{"explain /nonexistent", exitFailed, "nonexistent"},
		{"replay", exitUsage, "needs -nodes and -pods"},
		{"replay -nodes a -pods b -asked 0", exitUsage, "above 0"},
		{"replay -nodes /nonexistent -pods b", exitFailed, "nonexistent"},
		{"replay -pods b -nodes " + empty, exitFailed, "empty"},
		{"replay -pods b -nodes " + bad, exitFailed, `bad:3: cpu_milli: "x" is not a number`},
		{"replay -pods testdata/pods.csv -nodes " + none, exitFailed, "neither gpu nor cpu"},
		{"replay -pods " + idle + " -nodes " + one, exitFailed, "no pod asks for cpu"},
	} {
		status, _, errs := runPlace(t, "", strings.Fields(c.args)...)
		if status != c.status || !strings.Contains(errs, c.says) {
			t.Errorf("place %s: status %d, %q; want %d, %q", c.args, status, errs, c.status, c.says)
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, clock := range []string{"-clock=false", "-clock"} {
		var out, errs bytes.Buffer
		args := []string{"replay", clock, "-nodes", "testdata/nodes.csv", "-pods", "testdata/pods.csv"}
		status := run(ctx, args, nil, &out, &errs)
		if status != exitFailed || !strings.Contains(errs.String(), "canceled") {
			t.Errorf("interrupted, %s: status %d, %s%s", clock, status, &out, &errs)
		}
	}
}
