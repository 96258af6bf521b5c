// Package podview shows the rows of pods as v1 Pods, and has their subresources and admission.
package podview

import (
	"bytes"
	"cmp"
	"encoding/json"
	"hash/maphash"
	"maps"
	"slices"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// view is safe for concurrent use.
type view struct {
	owners map[string]schema.GroupVersionKind // the application's kinds, by the prefix of their rows
	kind   *kube.Type
	pods   *workload.Pods
	decode func([]byte) (*workload.Pod, error)
	played *table.Table[workload.Pod] // see [Pods.BelieveClients]; usually nil

	templates   memo[templateKey, *template]
	bareSpecs   memo[bareKey, shownSpec]
	conversions memo[string, *converted]
	specs       memo[uint64, []byte]     // by their hashes
	sizes       memo[uint64, *shownSize] // by the hashes of specs
	hosts       memo[rowVersion, []corev1.HostIP]
}

// Pods reads rows in other ways than the view does. It is safe for concurrent use.
type Pods struct{ view *view }

// Attach gives the type of pods its view, its rules and its subresources.
func Attach(
	types kube.Catalog,
	reg *registry.Registry,
	store *raftstore.Store,
	pods *workload.Pods,
	owners map[string]schema.GroupVersionKind,
) *Pods {
	t := types.Kind("", "Pod")
	v := &view{kind: t, pods: pods, owners: owners, decode: workload.NewPodDecoder()}
	prefixes := []string{keys.Pods, storage.SidePrefix + keys.Pods, keys.ObjectKey(keys.Pods)}
	t.View = &kube.View{
		Name:     keys.Pods,
		Prefixes: prefixes,
		Names:    storage.NamesBelow(prefixes...),
		Read:     v.readEntry,
		Write:    v.writeChange,
	}

	posts := &actions{v, store}
	AddEviction(t, posts.evictPod)
	AddBinding(t, posts.bindPod)
	AddSpecSubresources(t)

	prepareSpec := t.Prepare
	t.Prepare = func(c *kube.Change) {
		prepareSpec(c)
		mergeLabelKeys(c)
	}

	reg.Validate = append(reg.Validate, warnOfFractionalBytes)
	return &Pods{v}
}

// stored is all that the store has of a pod.
type stored struct {
	*workload.Pod
	row      raftstore.KV
	side     storage.Side
	written  written
	template *template // nil without a set
}

// readRow returns a pod without its side row, or nil.
func (v *view) readRow(r kube.Reader, name kube.Name) *stored {
	row, found := r.Get(keys.Pods + name.String())
	if !found {
		return nil
	}

	p, err := v.decode(row.Value)
	if err != nil {
		return nil
	}

	s := &stored{Pod: p, row: row}
	if p.Origin.Kind != "" {
		s.template = v.findTemplate(r, p)
	}

	return s
}

// readStored returns nil also for a pod that awaits admission.
func (v *view) readStored(r kube.Reader, name kube.Name) *stored {
	s := v.readRow(r, name)
	if s == nil || s.AwaitsAdmission() {
		return nil
	}

	s.side = storage.ReadSide(r, s.row, name)
	s.written = v.decodeWritten(s.side.Rest)
	return s
}

// decodeWritten leaves the spec as it is encoded, and shares its bytes with the other pods that have the same spec.
func (v *view) decodeWritten(rest []byte) (w written) {
	if len(rest) == 0 || kube.DecodeRow(rest, &w, (*written).readMember) != nil {
		return written{}
	}

	if w.Spec.JSON != nil {
		w.Spec.JSON = v.shareSpec(w.Spec.JSON)
	}
	return w
}

var specSeed = maphash.MakeSeed()

func (v *view) shareSpec(spec []byte) []byte {
	key := maphash.Bytes(specSeed, spec)
	shared, _ := v.specs.get(key)
	if !bytes.Equal(shared, spec) {
		shared = bytes.Clone(spec)
		v.specs.put(key, shared, len(shared))
	}
	return shared
}

func (v *view) readEntry(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	s := v.readStored(r, name)
	if s == nil {
		return nil, nil
	}

	spec, appliedAt := v.readSpec(r, s)
	return v.encodeEntry(r, s, spec, max(s.row.Mod, s.side.Revision, appliedAt)), nil
}

// readSpec returns the spec without any resize. It also returns the revision of the manifest that Apply has kept of
// the pod, or 0.
func (v *view) readSpec(r kube.Reader, s *stored) (shownSpec, raftstore.Revision) {
	var applied raftstore.KV
	if s.template == nil {
		applied, _ = r.Get(keys.ObjectKey(s.row.Key))
	}
	return v.findSpec(s, applied), applied.Mod
}

func (v *view) encodeEntry(r kube.Reader, s *stored, spec shownSpec, rev raftstore.Revision) *kube.Entry {
	meta := s.describeMeta()
	status := describeStatus(s.Pod)
	if own := &s.Pod.Status; own.Node == "" && own.Phase == workload.Failed && own.Exit != nil && !own.Held {
		status.Reason, status.Message = own.Exit.Reason, own.Exit.Message // it was rejected
	}

	sizes := v.findSizes(s, spec)
	if s.Status.Resize != nil {
		spec = sizes.resizeSpec(spec)
	}

	status.QOSClass = spec.QoS
	if s.Status.Node != "" {
		status.ObservedGeneration = meta.Generation
		status.HostIPs = v.findHostIPs(r, s.Status.Node)
		if len(status.HostIPs) > 0 {
			status.HostIP = status.HostIPs[0].IP
		}
	}

	for i := range status.Conditions {
		status.Conditions[i].ObservedGeneration = meta.Generation
	}

	s.overlayStatus(status)
	showKeptPod(s.Pod, status)
	showPoolConditions(s.Pod, status)
	describeResize(s.Pod, meta.Generation, status)
	if s.Status.Node != "" {
		sizes.describe(status)
	}

	node := cmp.Or(s.Status.Node, s.Origin.Node, spec.Node)
	e := kube.NewSharingEntry(meta, rev, bodyStart, spec.JSON[:len(spec.JSON)-1], encodeBodyEnd(node, status))
	e.Fields = &selectable{
		node:          node,
		restart:       cmp.Or(s.Restart, workload.Always),
		hostNetwork:   s.HostNetwork,
		scheduler:     spec.Scheduler,
		account:       cmp.Or(s.ServiceAccount, "default"),
		phase:         status.Phase,
		ip:            status.PodIP,
		nominatedNode: status.NominatedNodeName,
	}

	return e
}

// selectable has the fields by which pods can be selected. A map would take more memory, for each pod.
type selectable struct {
	node, scheduler, account, ip, nominatedNode string

	restart     workload.Restart
	phase       corev1.PodPhase
	hostNetwork bool
}

func (s *selectable) Get(path string) string {
	switch path {
	case "spec.nodeName":
		return s.node
	case "spec.restartPolicy":
		return string(s.restart)
	case "spec.hostNetwork":
		return strconv.FormatBool(s.hostNetwork)
	case "spec.schedulerName":
		return s.scheduler
	case "spec.serviceAccountName":
		return s.account
	case "status.phase":
		return string(s.phase)
	case "status.podIP":
		return s.ip
	case "status.nominatedNodeName":
		return s.nominatedNode
	}
	return ""
}

// A pod's JSON has its spec in the middle. Many pods share the spec, up to the node's name and the closing brace.
var bodyStart = []byte(`{"apiVersion":"v1","kind":"Pod","spec":`)

func encodeBodyEnd(node string, status *corev1.PodStatus) (end []byte) {
	if node != "" {
		end = append([]byte(`,"nodeName":`), kube.Encode(node)...)
	}
	return slices.Concat(end, []byte(`},"status":`), kube.Encode(status), []byte("}"))
}

// isGoing is true of a pod that moves too: it comes back as another object.
func isGoing(p *workload.Pod) bool {
	return p.Status.Stop == workload.Delete || p.Status.Stop == workload.Move
}

func (s *stored) describeMeta() *metav1.ObjectMeta {
	meta := new(s.side.Metadata)
	meta.UID = types.UID(s.UID())
	meta.CreationTimestamp = metav1.NewTime(s.Status.Created)
	meta.Generation = max(meta.Generation, 1)

	ofSet := s.metaOfSet()
	meta.Labels = union(ofSet.Labels, s.Labels)
	meta.Annotations = union(union(meta.Annotations, ofSet.Annotations), s.Annotations)
	meta.GenerateName = cmp.Or(ofSet.GenerateName, meta.GenerateName)
	meta.OwnerReferences = slices.Concat(ofSet.OwnerReferences, s.withoutSet(meta.OwnerReferences))
	if s.Status.Taken != nil && metav1.GetControllerOfNoCopy(meta) == nil {
		meta.OwnerReferences = append(meta.OwnerReferences, takerOf(s.Pod))
	}

	if isGoing(s.Pod) {
		grace := cmp.Or(s.Status.Grace, s.GracePeriod())
		if s.Finished() && s.Status.Held { // it only waits for its finalizers
			grace = 0
		}

		meta.DeletionTimestamp = new(metav1.NewTime(cmp.Or(s.Status.Stopping, s.Status.Created).Add(grace)))
		meta.DeletionGracePeriodSeconds = new(int64(grace / time.Second))
		meta.Generation++
	}

	return meta
}

// union may return one of its arguments. The later overrides.
func union(a, b map[string]string) map[string]string {
	if len(a) == 0 {
		return b
	}
	if len(b) > 0 {
		a = maps.Clone(a)
		maps.Copy(a, b)
	}
	return a
}

type rowVersion struct {
	key string
	mod raftstore.Revision
}

// findHostIPs makes no new version of a pod when its machine gets another address. The pod is started again then, which
// does.
func (v *view) findHostIPs(r kube.Reader, node string) []corev1.HostIP {
	row, _ := r.Get(keys.Nodes + node)
	ips, known := v.hosts.get(rowVersion{node, row.Mod})
	if !known {
		var info struct{ Status struct{ Addrs []string } }
		_ = json.Unmarshal(row.Value, &info) // a node that is gone has none
		for _, addr := range info.Status.Addrs {
			ips = append(ips, corev1.HostIP{IP: addr})
		}
		v.hosts.put(rowVersion{node, row.Mod}, ips, 0)
	}

	return ips
}
