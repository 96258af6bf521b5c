package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	autoscalerKind   = "HorizontalPodAutoscaler"
	autoscalerPrefix = manifestPrefix + autoscalerKind + "/"
)

func isAutoscalerKey(storeKey string) bool { return strings.HasPrefix(storeKey, autoscalerPrefix) }

// autoscaler is a HorizontalPodAutoscaler. It has no pods of its own, but gives another row's set its Autoscale.
type autoscaler struct {
	key, target string // kind/namespace/name
	Autoscale
	wholeSet  bool // a metric is reported for the set, and so also without pods
	isForeign bool // the target is no set, so the API server scales it
	unread    []string
}

func decodeAutoscaler(data []byte) (autoscaler, error) {
	r, err := openManifest(data, map[string][]string{autoscalerKind: {"autoscaling/v2", "autoscaling/v1"}})
	if err != nil {
		return autoscaler{}, err
	}

	a := autoscaler{key: autoscalerKind + "/" + r.namespacedName()}
	spec := r.root.takeObject("spec")
	spec.requireFields("maxReplicas")
	a.readTarget(spec.takeObject("scaleTargetRef"), r.namespace)
	a.Max = spec.takeInt("maxReplicas", maxPods, 1, maxPods)

	a.Min = spec.takeInt("minReplicas", 1, 0, a.Max)
	cpu := 80
	if r.version == "autoscaling/v1" {
		cpu = spec.takeInt("targetCPUUtilizationPercentage", cpu, 1, math.MaxInt32)
		for _, name := range []string{
			"autoscaling.alpha.kubernetes.io/metrics", "autoscaling.alpha.kubernetes.io/behavior",
		} {
			if r.annotations[name] != "" { // what v1 has no field for
				r.unread = append(r.unread, "metadata.annotations."+name)
			}
		}
	} else {
		for _, metric := range spec.takeObjects("metrics") {
			a.readMetric(metric)
		}
		behavior := spec.takeObject("behavior")
		a.Up = readScalingRules(behavior.takeObject("scaleUp"))
		a.Down = readScalingRules(behavior.takeObject("scaleDown"))
	}

	if len(a.Targets) == 0 {
		a.Targets = []Target{{Metric: "cpu", Utilization: cpu, position: 1}}
	}
	if a.Min == 0 && !a.wholeSet {
		r.Add("spec.metrics", "must have an Object or External metric when minReplicas is 0")
	}

	a.unread, err = r.finishReading(func() error {
		v := newValidator(autoscalerKind, "")
		v.checkAutoscale(&a.Autoscale)
		return v.Err()
	})

	return a, err
}

// AutoscaleFromManifest converts a HorizontalPodAutoscaler of autoscaling/v1 or v2, for [Autoscale.Decide]. The Targets
// are the manifest's metrics, in their order. The caller finds the object to scale, and gets the readings. The errors
// are the same as for [FromManifest].
func AutoscaleFromManifest(data json.RawMessage) (Autoscale, error) {
	a, err := decodeAutoscaler(data)
	if err != nil {
		return Autoscale{}, err
	}
	return a.Autoscale, nil
}

func (a *autoscaler) readTarget(ref jsonObject, namespace string) {
	ref.requireFields("kind", "name")
	version, _ := ref.fields["apiVersion"].(string)
	ref.dropFields("apiVersion")

	kinds := []string{"Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"}
	kind, _ := ref.fields["kind"].(string)
	a.isForeign = schema.IsForeignTarget(version)

	switch {
	case a.isForeign:
		kind = ref.takeString("kind") + "." + path.Dir(version) // which is the kind of no row
	case ref.r.hasStandIns && !slices.Contains(kinds, kind):
		kind = standInName(ref.takeString("kind"))
	default:
		kind = takeOneOf(ref, "kind", kinds...)
	}

	a.target = kind + "/" + namespace + "/" + ref.takeString("name")
}

var notInMetricNames = regexp.MustCompile(`[^-_.A-Za-z0-9]`)

// reportedName returns the name under which Go reports a manifest's metric, which must be a label key.
func reportedName(written string) string {
	const maxLength = 63
	name := notInMetricNames.ReplaceAllString(written, "_")
	return cmp.Or(strings.Trim(name[:min(len(name), maxLength)], "-_."), name)
}

func (a *autoscaler) readMetric(metric jsonObject) {
	metric.requireFields("type")
	kind := takeOneOf(metric, "type", "Resource", "ContainerResource", "Pods", "Object", "External")
	field := strings.ToLower(kind[:1]) + kind[1:]
	source := metric.takeObject(field)
	metric.convertsTo(field, fmt.Sprintf("autoscale.targets[%d]", len(a.Targets)))

	named := source
	types := []string{"AverageValue", "Utilization"}
	switch kind {
	case "Pods":
		named = source.takeObject("metric")
		types = []string{"AverageValue"}
	case "Object", "External":
		named = source.takeObject("metric")
		types = []string{"AverageValue", "Value"}
		a.wholeSet = true
	}

	named.requireFields("name")
	t := Target{Metric: reportedName(named.takeString("name"))}
	target := source.takeObject("target")

	t.stepsPerUnit = 1000
	if t.Metric == "cpu" && strings.HasSuffix(kind, "Resource") { // reported in millicores, like requests
		t.stepsPerUnit = 1
	}

	takeValue := func(name string) float64 {
		target.requireFields(name)
		return float64(target.takeQuantity(name, "cpu")) / t.stepsPerUnit
	}

	target.requireFields("type")
	switch takeOneOf(target, "type", types...) {
	case "Utilization":
		target.requireFields("averageUtilization")
		t = Target{Metric: t.Metric, Utilization: target.takeInt("averageUtilization", 0, 1, math.MaxInt32)}
	case "Value":
		t.Value = takeValue("value")
	default:
		t.PerPod = takeValue("averageValue")
		t.Measured = strings.HasSuffix(kind, "Resource") && isMeasurable(t.Metric)
		target.dropIfEqual("value", "0") // an API server adds it to an Object metric
	}

	t.position = len(a.Targets) + 1
	t.isFetched = !strings.HasSuffix(kind, "Resource")
	if t.isFetched { // the API server reads these
		named.dropFields("selector")
		source.dropFields("describedObject")
	}

	container, isNamed := source.fields["container"].(string)
	if kind == "ContainerResource" && isNamed && t.isMeasured() {
		t.Container = container
		source.dropFields("container")
	}

	a.Targets = append(a.Targets, t)
}

func readScalingRules(o jsonObject) (rules ScalingRules) {
	if o.hasField("stabilizationWindowSeconds") {
		rules.Window = cmp.Or(time.Duration(o.takeInt("stabilizationWindowSeconds", 0, 0, 3600))*time.Second, -1)
	}
	if o.hasField("tolerance") {
		rules.Tolerance = cmp.Or(min(float64(o.takeQuantity("tolerance", "cpu"))/1000, 1000), -1)
	}

	selected := takeOneOf(o, "selectPolicy", "Max", "Min", "Disabled")
	rules.Strictest = selected == "Min"
	rules.Disabled = selected == "Disabled"
	for _, policy := range o.takeObjects("policies") {
		policy.requireFields("type", "value", "periodSeconds")
		n := min(policy.takeInt("value", 1, 1, math.MaxInt32), maxPods)

		rate := ScalingRate{
			Pods: Amount(n),
			Per:  time.Duration(policy.takeInt("periodSeconds", 1, 1, 1800)) * time.Second,
		}
		if takeOneOf(policy, "type", "Pods", "Percent") == "Percent" {
			rate.Pods = Percent(n)
		}

		rules.Rates = append(rules.Rates, rate)
	}

	return rules
}

// applyToSet returns the target's set with its Autoscale. What takes no effect is added to its Unread.
func (a autoscaler) applyToSet(s Set) Set {
	if s.Pool != nil {
		s.Unread = append(slices.Clip(s.Unread), a.key+": a pool cannot be autoscaled")
		return s
	}
	if s.Replicas == 0 && a.Min > 0 { // as in Kubernetes, this switches the autoscaler off
		return s
	}

	scale := a.Autoscale
	s.Autoscale = &scale
	s.Unread = slices.Clone(s.Unread)
	scale.Targets = nil
	for _, field := range a.unread {
		s.Unread = append(s.Unread, a.key+": "+field)
	}

	for _, t := range a.Targets {
		if t.Utilization == 0 || t.requestOf(&s.Pod) > 0 {
			scale.Targets = append(scale.Targets, t)
		} else { // like a metric without a reading, it may need every pod
			s.Unread = append(s.Unread, a.describeMissingRequest(t))
			scale.Down.Disabled = true
		}
	}

	return s
}

func (a autoscaler) describeMissingRequest(t Target) string {
	return fmt.Sprintf("%s: the utilization of %s, which the pods do not request", a.key, t.Metric)
}

// autoscalerCache has the autoscalers of Tables.Manifests, indexed by their targets.
type autoscalerCache struct{ *table.Cache[autoscaler] }

func openAutoscalerCache(ctx context.Context, env *Env) (autoscalerCache, error) {
	t := table.New(env.Store, autoscalerPrefix,
		table.Index[autoscaler]{Name: "target", Keys: func(a autoscaler) []string { return []string{a.target} }})
	t.Logger = env.Logger
	t.Codec.Decode = func(data []byte, a *autoscaler) (err error) {
		*a, err = decodeAutoscaler(data)
		return err
	}
	cache, err := table.OpenCache(ctx, t)
	return autoscalerCache{cache}, err
}

func (c *ownerController) watchTargets(ctx context.Context, due func(string)) error {
	return table.Mapped(c.autoscalers.Watch, func(_ string, a autoscaler) []string {
		return append(c.rowsOf(manifestPrefix+a.target), c.rowsOf(setPrefix+splitSetKey(a.target))...)
	})(ctx, due)
}

// applyAutoscaler returns the set of a row with the autoscaler that names it. Of several, the first by name counts.
func (c autoscalerCache) applyAutoscaler(
	ctx context.Context, key string, written raftstore.Revision, s Set,
) (Set, error) {
	if err := c.WaitRevision(ctx, written); err != nil { // they may have come in one transaction
		return s, err
	}

	for i, row := range c.By("target", key) {
		if i == 0 {
			a := row.Value
			a.manifestKey, a.manifestRevision = a.key, row.Revision
			s = a.applyToSet(s)
		} else {
			s.Unread = append(slices.Clip(s.Unread), row.Value.key+": another autoscaler has the same target")
		}
	}

	return s, nil
}

// admitAutoscaler is the Admit of a row under autoscalerPrefix.
func admitAutoscaler(tx *raftstore.Tx, key string, row any) error {
	v := newValidator(autoscalerKind, key)
	v.checkSize("", row, maxRowBytes)
	if len(v.Faults) > 0 {
		return v.Err()
	}

	data, _ := json.Marshal(row) // checkSize has encoded it
	if err := checkManifestKey(key, data); err != nil {
		return err
	}

	a, err := decodeAutoscaler(data)
	if err != nil {
		return err
	}

	return checkNewTarget(tx, a)
}

// UnreadFields returns the paths of the fields that are ignored in a manifest for [Tables.Manifests]. That table takes
// the kinds of [FromManifest], and HorizontalPodAutoscalers. The errors are the same as for FromManifest.
func UnreadFields(data json.RawMessage) ([]string, error) {
	if t, _ := manifest.Kind(data); t.Kind == autoscalerKind {
		a, err := decodeAutoscaler(data)
		return a.unread, err
	}
	s, err := FromManifest(data)
	return s.Unread, err
}
