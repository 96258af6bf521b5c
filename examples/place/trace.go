package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

const gpu = "nvidia.com/gpu"

// trace is a recorded cluster.
type trace struct {
	nodes    []scheduler.Node
	pods     []tracePod
	resource string // the resource that is measured: gpu if there is any, or else cpu
	total    int64  // the cluster's capacity of it, in thousandths

	models      []string          // the GPU model of each node
	modelLabels map[string]string // from a gpu_spec to the label of the nodes that have one of its models
	notes       []string          // what was assumed or left out in reading
}

// requestedMilli returns a pod's request for the measured resource, in thousandths.
func (tr *trace) requestedMilli(p *scheduler.Pod) int64 {
	if tr.resource == gpu {
		return 1000*p.Requests[gpu] + int64(p.Share.Milli)
	}
	return p.Requests[tr.resource]
}

type tracePod struct {
	scheduler.Pod
	created  time.Time
	duration time.Duration // 0: it never ends
}

var (
	nodeSchema = tableSchema{key: "sn", amounts: []string{"cpu_milli", "memory_mib", "gpu"}}
	podSchema  = tableSchema{key: "name", amounts: []string{"cpu_milli", "memory_mib", "num_gpu", "gpu_milli"}}
)

// readTrace reads the nodes and the pods of a trace.
func readTrace(opt options) (*trace, error) {
	tr := &trace{modelLabels: map[string]string{}}
	nodes, err := readTable(opt.nodes, nodeSchema)
	if err != nil {
		return nil, err
	}

	if err := tr.addNodes(nodes); err != nil {
		return nil, err
	}

	pods, err := readTable(opt.pods, podSchema)
	if err != nil {
		return nil, err
	}
	if opt.clock {
		pods.noteMissingColumns("creation_time", "deletion_time")
	}

	names := objectNames{}
	for _, r := range pods.rows {
		tr.pods = append(tr.pods, tr.podOfRow(r, names.assignName(r.checkedKey(), r.line)))
	}

	tr.notes = append(nodes.notes, pods.notes...)
	return tr, pods.err
}

// addNodes also chooses the resource to measure.
func (tr *trace) addNodes(t *table) error {
	if !t.hasColumn("gpu") && !t.hasColumn("cpu_milli") {
		t.failAt(t.headerLine, "no column gpu or cpu_milli among %q", t.header)
	}

	names, lines := objectNames{}, map[string]int{}
	var cpus, gpus int64
	for _, r := range t.rows {
		key := r.checkedKey()
		if line, repeated := lines[key]; repeated {
			t.failAt(r.line, "sn %q is also on line %d", key, line)
		}

		lines[key] = r.line
		has := scheduler.Resources{
			"cpu":    r.numberCell("cpu_milli"),
			"memory": r.numberCell("memory_mib") << 20,
			gpu:      r.numberCell("gpu"),
		}

		tr.nodes = append(tr.nodes, scheduler.Node{
			Name:        names.assignName(key, r.line),
			Labels:      clusterparts.Labels{},
			Allocatable: has,
		})

		tr.models, cpus, gpus = append(tr.models, r.textCell("model")), cpus+has["cpu"], gpus+has[gpu]
	}

	tr.resource, tr.total = gpu, 1000*gpus
	if gpus == 0 {
		tr.resource, tr.total = "cpu", cpus
	}
	if tr.total == 0 {
		t.failAt(t.headerLine, "the nodes have neither gpu nor cpu: all amounts are 0")
	}

	return t.err
}

func (tr *trace) podOfRow(r tableRow, name string) tracePod {
	p := tracePod{Pod: scheduler.Pod{Namespace: "trace", Name: name, Requests: scheduler.Resources{
		"cpu": r.numberCell("cpu_milli"), "memory": r.numberCell("memory_mib") << 20,
	}}}
	n, milli := r.numberCell("num_gpu"), r.numberCell("gpu_milli")
	if n == 1 && milli > 0 && milli < 1000 {
		p.Share = scheduler.Share{Resource: gpu, Milli: int32(milli)}
	} else {
		p.Requests[gpu] = n
	}

	if spec := r.textCell("gpu_spec"); spec != "" && n > 0 {
		p.NodeSelector = clusterparts.Labels{tr.labelNodesOfModels(r, spec): ""}
	}

	created := r.numberCell("creation_time")
	p.created = time.Unix(created, 0)
	if start, end := cmp.Or(r.eventTime("scheduled_time"), created), r.eventTime("deletion_time"); end > 0 {
		p.duration = max(time.Second, time.Duration(end-start)*time.Second)
	}

	return p
}

// labelNodesOfModels returns a label that marks the nodes that a row's gpu_spec allows.
func (tr *trace) labelNodesOfModels(r tableRow, spec string) string {
	if label, known := tr.modelLabels[spec]; known {
		return label
	}

	label, allowed, found := "models-"+strconv.Itoa(len(tr.modelLabels)), strings.Split(spec, "|"), false
	for i, model := range tr.models {
		if slices.Contains(allowed, model) {
			tr.nodes[i].Labels[label], found = "", true
		}
	}

	if !found {
		r.noteAt(r.line, fmt.Sprintf("no node has the model %q", spec))
	}

	tr.modelLabels[spec] = label
	return label
}

// maxNameLength leaves room for suffixes within the 253 characters of a DNS subdomain.
const maxNameLength = 200

// objectNames is the set of names in use.
type objectNames map[string]bool

// assignName returns a valid, unused name. It stays close to the given one, because names break ties between nodes.
func (used objectNames) assignName(name string, line int) string {
	if len(name) > maxNameLength || manifest.DNSSubdomain(name) != "" {
		name = cmp.Or(joinWords(name[:min(len(name), maxNameLength)], "-"), "x")
	}
	for base := name; used[name]; line++ {
		name = base + "-" + strconv.Itoa(line)
	}
	used[name] = true
	return name
}
