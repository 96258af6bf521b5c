package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// ToManifest returns the JSON manifest that comes closest to a set. key is the set's namespace/name. The manifest
// selects its pods by [LabelSet]. Durations are rounded up to seconds, and settings for which Kubernetes has no field
// are left out, such as Autoscale and Pod.Data. Use [ChangeByManifest] to apply an edited manifest to the set. The
// errors are the errors of [Set.Validate].
func ToManifest(key string, s Set) (json.RawMessage, error) {
	if err := s.Validate(); err != nil {
		return nil, err
	}

	ref := scheduler.ParseRef(splitSetKey(key))
	if s.Manifest != nil { // it says more, unless Pod has been changed since
		written := s.encodeManifest(ref, s.Manifest)
		if s.hasPodOf(written) {
			return written, nil
		}

		marked := s // the job of a CronJob with stand-ins
		marked.Labels = clusterparts.Labels{schema.LabelStandIns: schema.StandInsValue}
		if s.Kind == Job && s.hasPodOf(marked.encodeManifest(ref, s.Manifest)) {
			return written, nil
		}
	}

	return s.encodeManifest(ref, s.encodeTemplate(s.Pod.Labels)), nil
}

func (s *Set) hasPodOf(data json.RawMessage) bool {
	read, err := FromManifest(data)
	return err == nil && bytes.Equal(read.encodeTemplate(nil), s.encodeTemplate(nil))
}

func (s *Set) encodeTemplate(labels clusterparts.Labels) json.RawMessage {
	p := s.Pod
	p.Labels, p.Service = labels, ""
	if s.Kind == Job || s.Kind == CronJob {
		p.Restart = cmp.Or(p.Restart, Never)
	}
	return PodToManifest(p)
}

func (s *Set) encodeManifest(ref scheduler.PodRef, pod json.RawMessage) json.RawMessage {
	var template, spec map[string]any
	manifest.Decode(pod, &template) // what is no object gives an empty template

	meta := pickFields(template["metadata"], "annotations")
	template = map[string]any{"metadata": meta, "spec": template["spec"]}
	meta["labels"] = s.Pod.Labels
	switch s.Kind {
	case Job:
		spec = s.writeJobSpec(template)
		spec["suspend"] = s.Paused
	case CronJob:
		spec = map[string]any{
			"schedule":                   s.Schedule,
			"timeZone":                   nullIfZero(s.TimeZone),
			"suspend":                    s.Paused,
			"concurrencyPolicy":          cmp.Or(s.Concurrency, Allow),
			"successfulJobsHistoryLimit": countOrDefault(s.KeepSucceeded, 3),
			"failedJobsHistoryLimit":     countOrDefault(s.KeepFailed, 1),
			"startingDeadlineSeconds":    writeTimeLimit(s.StartingDeadline),
			"jobTemplate":                map[string]any{"spec": s.writeJobSpec(template)},
		}
	default:
		spec = s.writeRolloutSpec()
		meta["labels"] = withEntry(s.Pod.Labels, LabelSet, shortenSetName(ref.Name))
		spec["template"] = template
		spec["selector"] = map[string]any{"matchLabels": map[string]any{LabelSet: shortenSetName(ref.Name)}}
	}

	annotations := s.writeAnnotations()

	var whole map[string]any
	manifest.Decode(encodeTree(map[string]any{
		"apiVersion": workloadVersions[string(s.effectiveKind())][0], "kind": s.effectiveKind(), "spec": spec,
		"metadata": map[string]any{"namespace": ref.Namespace, "name": ref.Name, "labels": s.Labels, "annotations": annotations},
	}), &whole)
	dropNulls(whole)
	return encodeTree(whole)
}

func dropNulls(value any) {
	list, _ := value.([]any)
	for _, element := range list {
		dropNulls(element)
	}
	fields, _ := value.(map[string]any)
	maps.DeleteFunc(fields, func(_ string, member any) bool { dropNulls(member); return member == nil })
}

func nullIfZero[T comparable](value T) any {
	if value == *new(T) {
		return nil
	}
	return value
}

func chooseWord(condition bool, then, otherwise string) string {
	if condition {
		return then
	}
	return otherwise
}

func roundUpToSeconds(d time.Duration) int64 {
	return min(int64((d+time.Second-1)/time.Second), math.MaxInt32)
}

// writeTimeLimit is the inverse of takeTimeLimit.
func writeTimeLimit(d time.Duration) any {
	if d == atOnce {
		return 0
	}
	return nullIfZero(roundUpToSeconds(d))
}

func (s *Set) writeRolloutSpec() map[string]any {
	minReady := roundUpToSeconds(s.MinReady)
	strategy := s.writeStrategy()
	spec := map[string]any{
		"minReadySeconds":      nullIfZero(minReady),
		"revisionHistoryLimit": countOrDefault(s.History, 10),
	}
	switch s.Kind {
	case DaemonSet:
		spec["updateStrategy"] = strategy
	case StatefulSet:
		var claims []any
		for _, c := range s.Claims {
			claims = append(claims, writeClaimTemplate(c))
		}

		maps.Copy(spec, map[string]any{
			"replicas":             s.Replicas,
			"updateStrategy":       strategy,
			"serviceName":          s.Pod.Service,
			"volumeClaimTemplates": claims,
			"podManagementPolicy":  chooseWord(s.Unordered, "Parallel", "OrderedReady"),
			"ordinals":             map[string]any{"start": s.FirstOrdinal},
			"persistentVolumeClaimRetentionPolicy": map[string]any{
				"whenDeleted": chooseWord(s.DeleteClaimsWithSet, "Delete", "Retain"),
				"whenScaled":  chooseWord(s.DeleteClaimsOnScaleDown, "Delete", "Retain"),
			},
		})
	default:
		deadline := int64(math.MaxInt32)
		if s.ProgressDeadline >= 0 {
			deadline = min(deadline,
				max(cmp.Or(roundUpToSeconds(s.ProgressDeadline), max(600, 2*minReady)), minReady+1))
		}

		maps.Copy(spec, map[string]any{
			"replicas":                s.Replicas,
			"strategy":                strategy,
			"paused":                  nullIfZero(s.Paused),
			"progressDeadlineSeconds": deadline,
		})
	}

	return spec
}

func (s *Set) writeStrategy() map[string]any {
	if cmp.Or(s.Strategy, RollingUpdate) != RollingUpdate {
		return map[string]any{"type": s.Strategy}
	}

	surge, unavailable := s.MaxSurge, s.MaxUnavailable
	if surge == 0 && unavailable == 0 && s.effectiveKind() == Deployment {
		unavailable = Percent(25)
		if !s.Pod.AtMostOne {
			surge = Percent(25)
		}
	} else if surge.isNone() && unavailable.isNone() {
		unavailable = 1
	}

	rolling := map[string]any{"maxSurge": surge, "maxUnavailable": unavailable}
	if s.Kind == StatefulSet {
		rolling["maxSurge"], rolling["partition"] = nil, s.Partition
	}

	return map[string]any{"type": RollingUpdate, "rollingUpdate": rolling}
}

func writeClaimTemplate(c Claim) map[string]any {
	var modes []string
	for bit, name := range accessModeNames {
		if cmp.Or(c.Modes, ReadWriteOnce)&(1<<bit) != 0 {
			modes = append(modes, name)
		}
	}

	spec := map[string]any{
		"accessModes": modes, "storageClassName": nullIfZero(c.Class), "volumeName": nullIfZero(c.Volume),
		"resources": map[string]any{"requests": map[string]any{"storage": scheduler.FormatQuantity("storage", c.Size)}},
	}
	if c.Class == NoClass {
		spec["storageClassName"] = ""
	}
	if c.Selector != "" {
		spec["selector"], _ = clusterparts.ParseSelector(c.Selector) // it was validated
	}
	if s := c.Source; s != (DataSource{}) {
		spec["dataSourceRef"] = map[string]any{
			"apiGroup": nullIfZero(s.Group), "kind": s.Kind, "namespace": nullIfZero(s.Namespace), "name": s.Name,
		}
	}

	return map[string]any{"metadata": map[string]any{"name": c.Name}, "spec": spec}
}

func (s *Set) writeJobSpec(template map[string]any) map[string]any {
	p := cmp.Or(s.Policy, &JobPolicy{})
	spec := map[string]any{
		"template":                template,
		"parallelism":             countOrDefault(s.Parallelism, 1),
		"completionMode":          chooseWord(s.Indexed, "Indexed", "NonIndexed"),
		"activeDeadlineSeconds":   writeTimeLimit(s.Deadline),
		"ttlSecondsAfterFinished": writeTimeLimit(s.TTL),
		"backoffLimit":            s.Retries,
		"backoffLimitPerIndex":    p.RetriesPerIndex,
		"maxFailedIndexes":        p.MaxFailedIndexes,
	}
	if s.Completions != 0 {
		spec["completions"] = max(s.Completions, 0)
	}
	if p.ReplaceAfterStop {
		spec["podReplacementPolicy"] = "Failed"
	}

	rules := map[string][]any{}
	for _, rule := range p.OnExit {
		rules["podFailurePolicy"] = append(rules["podFailurePolicy"], writeExitRule(rule)...)
	}

	for _, rule := range p.Success {
		rules["successPolicy"] = append(rules["successPolicy"], map[string]any{
			"succeededIndexes": nullIfZero(rule.Indexes),
			"succeededCount":   nullIfZero(rule.Count),
		})
	}

	for policy, list := range rules {
		spec[policy] = map[string]any{"rules": list}
	}

	return spec
}
