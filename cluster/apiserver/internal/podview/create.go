package podview

import (
	"encoding/json"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// converted is what a new pod's object comes to. It is not modified.
type converted struct {
	pod    workload.Pod
	shown  shownSpec
	unread []string
	faults field.ErrorList // for which the pod has stand-ins
}

// completeOwnResources derives what a new pod's own resources leave out. As in Kubernetes that follows mutating
// admission, which may add containers.
func completeOwnResources(c *kube.Change) {
	if c.Old != nil || kube.Field[any](c.New, "spec", "resources") == nil {
		return
	}

	resources := podcheck.PodResources(&kube.As[corev1.Pod](c.New).Spec)
	kube.SetField(c.New, kube.From(resources).Object, "spec", "resources")
}

func (v *view) createPod(tx *raftstore.Tx, c *kube.Change) error {
	if c.Planned != 0 {
		return v.admitPod(tx, c)
	}
	if s := v.readRow(kube.TxReader{Tx: tx}, c.Name); s != nil { // it awaits admission
		return apierrors.NewAlreadyExists(v.kind.GroupResource(), c.Name.Name)
	}

	like, err := v.convertNew(tx, c)
	if err != nil {
		return err
	}
	warnOfUnread(c, like.unread)
	c.Warnings.AddStandIns(like.faults)

	meta := c.NewMeta()
	p := like.pod
	p.Name = meta.Name
	followOwners(&p, nil, meta.OwnerReferences)
	admitClaims(&p)
	if err := v.pods.PutTx(tx, p.Key(), p); err != nil {
		return err
	}
	if err := v.readClaimsTx(tx, &p); err != nil {
		return err
	}

	if len(meta.Finalizers) > 0 {
		if err := v.pods.HoldTx(tx, p.Key(), true); err != nil {
			return err
		}
	}

	p.Status, err = readStatusTx(tx, p.Key())
	if err != nil {
		return err
	}

	putSide(tx, *meta, written{Spec: like.shown, SpecOf: hashSpec(p), HasAllLabels: true})
	c.Result = func(r kube.Reader) *kube.Entry {
		return v.encodeEntry(r, &stored{Pod: &p, side: storage.Side{Metadata: *meta}}, like.shown, r.Revision())
	}

	return nil
}

// readStatusTx decodes only the status of a pod, which is all that the table adds to a new pod.
func readStatusTx(tx *raftstore.Tx, key string) (workload.PodStatus, error) {
	kv, err := tx.Get(keys.Pods + key)
	if err != nil {
		return workload.PodStatus{}, err
	}

	var row struct{ Status workload.PodStatus }
	err = json.Unmarshal(kv.Value, &row)
	return row.Status, err
}

// convertNew may return a pod with another name. Converting takes a third of a creation, and a controller's pods often
// differ in nothing else.
func (v *view) convertNew(tx *raftstore.Tx, c *kube.Change) (*converted, error) {
	settings, _ := tx.Get(keys.Settings) // an error of the store also fails the transaction
	meta := kube.Field[map[string]any](c.New, "metadata")
	spec := kube.Field[map[string]any](c.New, "spec")

	encodedSpec := kube.Encode(spec)
	inputs := []any{settings.Mod, meta["namespace"], meta["labels"], meta["annotations"]}
	if spec["hostname"] != nil || spec["subdomain"] != nil {
		inputs = append(inputs, meta["name"])
	}

	key := string(kube.Encode(inputs)) + string(encodedSpec)
	if like, known := v.conversions.get(key); known {
		return like, nil
	}

	like, err := convertManifest(decodeRuntime(settings), encodeForReader(meta, encodedSpec))
	if err != nil {
		return nil, err
	}

	p := &like.pod
	p.DeleteOnEviction = true
	shown := showEncodedSpec(spec, encodedSpec, podcheck.QoS(kube.NewSpec[corev1.PodSpec](c)))
	if shown.Node != "" { // the reader has pinned it to that node; the scheduler is to check only what a kubelet would
		p.Tolerations = append(p.Tolerations, scheduler.Toleration{Operator: "Exists", Effect: scheduler.NoSchedule})
		p.Profile = ""
		p.PodAffinity = nil
		p.PodAntiAffinity = nil
		p.Spread = nil
	}

	like.shown = shown
	v.conversions.put(key, like, 8*len(key))
	return like, nil
}

// convertManifest leaves shown empty. With an error, the pod is the zero value.
func convertManifest(runtime workload.Runtime, manifest []byte) (like *converted, err error) {
	like = &converted{}
	like.faults, err = kube.TryStandIns(manifest, func(manifest []byte) (err error) {
		like.pod, like.unread, err = runtime.ReadPod(manifest)
		return err
	})
	return like, err
}

// decodeRuntime returns what the row of the cluster's settings says.
func decodeRuntime(settings raftstore.KV) workload.Runtime {
	agreed, _ := keys.DecodeAgreed(settings.Value) // without the row, nothing is known of the runner
	return workload.Runtime(agreed.Runtime)
}

// encodeForReader returns the manifest that readPod would give the reader, without the way through Kubernetes' Go type.
func encodeForReader(meta map[string]any, spec []byte) []byte {
	read := map[string]any{}
	for _, name := range []string{"namespace", "name", "labels", "annotations"} {
		read[name] = meta[name]
	}
	return slices.Concat([]byte(`{"apiVersion":"v1","kind":"Pod","metadata":`), kube.Encode(read),
		[]byte(`,"spec":`), spec, []byte(`}`))
}

// showEncodedSpec is showSpec for a normalized spec and its JSON.
func showEncodedSpec(spec map[string]any, encoded []byte, class corev1.PodQOSClass) shownSpec {
	shown := shownSpec{JSON: encoded, QoS: class}
	shown.Scheduler, _ = spec["schedulerName"].(string)
	shown.Node, _ = spec["nodeName"].(string)

	if shown.Node != "" {
		spec = maps.Clone(spec)
		delete(spec, "nodeName")
		shown.JSON = kube.Encode(spec)
	}

	return shown
}
