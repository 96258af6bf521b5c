package workload

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The rules in this file hold for writes only. A stored row that breaks them stays valid, and can be put again.

// checkChange checks a set against its stored version. The status is read only if a rule needs it, since the write then
// conflicts with each change of the status.
func (v *validator) checkChange(before, s *Set, isManifest bool, readStatus func() Status) {
	refuse := func(field, inManifest, reason string) {
		if isManifest {
			field = inManifest
		}
		v.Add(field, reason)
	}

	if before.effectiveKind() != s.effectiveKind() {
		v.Addf("kind", "cannot change from %s; delete the row first", before.effectiveKind())
		return
	}

	if !slices.Equal(sortClaims(before.Claims), sortClaims(s.Claims)) {
		refuse("claims", "spec.volumeClaimTemplates", claimsCannotChange)
	}
	if before.Autoscale != nil && s.Autoscale == nil && s.Replicas == 0 && s.DeleteClaimsOnScaleDown {
		v.AddAs(manifest.Required, "replicas",
			"is required when autoscale is removed: with 0, deleteClaimsOnScaleDown would delete all claims")
	}
	if s.Kind != Job {
		return
	}

	if before.AwaitsAdmission() { // admission may change anything
		return
	}

	switch {
	case before.templateHash() == s.templateHash():
	case !before.Paused || !differsOnlyForQueue(before.Manifest, s.Manifest):
		refuse("pod", "spec.template", "cannot change in a Job; delete the Job first")
	case readStatus().hasAdmittedPods():
		refuse("pod", "spec.template", "cannot change while the suspended Job has active pods")
	}

	isElastic := s.Manifest != nil && s.Completions == s.Parallelism
	switch {
	case before.Indexed != s.Indexed:
		refuse("indexed", "spec.completionMode", "cannot change in a Job; delete the Job first")
	case s.Indexed && s.Completions < before.Completions && !isElastic:
		refuse("completions", "spec.completions", "cannot shrink in an indexed Job; delete the Job first")
	case s.Completions != before.Completions && readStatus().hasEndedOrFails():
		refuse("completions", "spec.completions", "cannot change in a Job that has ended; delete the Job first")
	}
}

func (s Status) hasAdmittedPods() bool { return s.Active > s.Waiting }
func (s Status) hasEndedOrFails() bool { return !s.Finished.IsZero() || s.Memory.Failure != "" }

// differsOnlyForQueue reports whether two pod templates differ, and only in what a queue decides before it resumes a
// Job: the metadata, the choice of nodes, and the containers' resources.
func differsOnlyForQueue(before, after json.RawMessage) bool {
	return before != nil && after != nil && !bytes.Equal(before, after) &&
		bytes.Equal(encodeFixedSpec(before), encodeFixedSpec(after))
}

func encodeFixedSpec(template json.RawMessage) []byte {
	spec, _ := pickFields(asTree(template), "spec")["spec"].(map[string]any)
	jsonObject{fields: spec}.dropFields("nodeSelector", "tolerations", "schedulingGates")

	affinity, _ := spec["affinity"].(map[string]any)
	delete(affinity, "nodeAffinity")
	if len(affinity) == 0 {
		delete(spec, "affinity")
	}

	for _, list := range []string{"initContainers", "containers"} {
		containers, _ := spec[list].([]any)
		for _, c := range containers {
			fields, _ := c.(map[string]any)
			delete(fields, "resources")
		}
	}

	return encodeTree(spec)
}

const claimsCannotChange = "cannot change; delete the set first, which leaves its claims unless it is set to delete them"

func sortClaims(claims []Claim) []Claim {
	return slices.SortedFunc(slices.Values(claims), func(a, b Claim) int { return strings.Compare(a.Name, b.Name) })
}

// durations are the durations of an object, by path.
type durations map[string]time.Duration

// checkUnits refuses the new durations below a millisecond: in Go, "Grace: 30" is 30 ns.
func (v *validator) checkUnits(before, all durations) {
	for _, path := range slices.Sorted(maps.Keys(all)) {
		if d := all[path]; 0 < d && d < time.Millisecond && d != before[path] {
			v.Addf(path, "is %v; must be at least 1ms (did you mean %d * time.Second?)", d, int64(d))
		}
	}
}

// atOnce is what a manifest's 0 becomes in a field whose zero value is its default.
const atOnce = time.Nanosecond

func checkPodUnits(old, p *Pod) error {
	var before durations
	if old != nil {
		before = old.listDurations("")
	}

	v := newValidator("Pod", p.Key())
	all := p.listDurations("")
	if p.Grace == atOnce {
		delete(all, "grace")
	}

	v.checkUnits(before, all)
	return v.Err()
}

func (p *Pod) listDurations(prefix string) durations {
	all := durations{
		prefix + "backoff":   p.Backoff,
		prefix + "grace":     p.Grace,
		prefix + "stopDelay": p.StopDelay,
		prefix + "deadline":  p.Deadline,
	}

	for name, probe := range map[string]*Probe{"readiness": p.Readiness, "liveness": p.Liveness, "startup": p.Startup} {
		if path := prefix + name; probe != nil {
			all[path+".delay"] = probe.Delay
			all[path+".period"] = probe.Period
			all[path+".timeout"] = probe.Timeout
			all[path+".grace"] = probe.Grace
		}
	}

	return all
}

func (s *Set) listDurations() durations {
	all := s.Pod.listDurations("pod.")
	maps.Copy(all, durations{
		"minReady":         s.MinReady,
		"progressDeadline": s.ProgressDeadline,
		"backoff":          s.Backoff,
		"deadline":         s.Deadline,
		"ttl":              s.TTL,
		"startingDeadline": s.StartingDeadline,
	})

	if a := s.Autoscale; a != nil {
		all["autoscale.maxAge"] = a.MaxAge
		all["autoscale.up.window"] = a.Up.Window
		all["autoscale.down.window"] = a.Down.Window
	}

	if s.Manifest != nil {
		maps.DeleteFunc(all, func(_ string, d time.Duration) bool { return d == atOnce })
	}

	return all
}

// checkRollback refuses an earlier row that would delete data although only its template was asked for.
func checkRollback(key string, current, earlier *Set) error {
	shrinks := earlier.Replicas < current.Replicas || earlier.FirstOrdinal != current.FirstOrdinal ||
		current.Autoscale != nil && (earlier.Autoscale == nil || earlier.Autoscale.Max < current.Autoscale.Max)
	deletesOnScaleDown := earlier.DeleteClaimsOnScaleDown && (shrinks || !current.DeleteClaimsOnScaleDown)

	deletesWithSet := earlier.DeleteClaimsWithSet && !current.DeleteClaimsWithSet
	if deletesOnScaleDown || deletesWithSet {
		return fieldError(string(StatefulSet), key, "", fmt.Sprintf(
			"would lose claims with its earlier row, which has %d replicas; put the row that you want, or set Owner.Rollback",
			earlier.Replicas))
	}

	return nil
}
