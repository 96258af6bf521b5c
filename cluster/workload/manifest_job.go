package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// readLearntFields reads fields that earlier releases did not check. Stored rows may have any fault in them, so a fault
// refuses only a write. Then the fields stay unread, and it returns false, as it does if there are none.
func (o jsonObject) readLearntFields(read func(jsonObject), names ...string) bool {
	o.r.noteNearMisses(o.path, o.fields, names...)
	picked := pickFields(o.fields, names...)
	if len(picked) == 0 {
		return false
	}

	var copied map[string]any
	manifest.Decode(encodeTree(picked), &copied) // it has been decoded once
	apart := &manifestReader{validator: newValidator("", ""), pathsOfConvertedField: map[string]string{}}
	read(apart.openObject(o.path, copied))

	unread, err := apart.finishReading(func() error { return nil })
	o.r.nearMisses = append(o.r.nearMisses, apart.Faults...)
	if err == nil {
		o.r.unread = append(o.r.unread, unread...)
		o.dropFields(names...)
	}

	return err == nil
}

// readJobPolicy needs the set's pod and completions.
func (r *manifestReader) readJobPolicy(spec jsonObject, s *Set) {
	read := func(o jsonObject) {
		s.Policy = takeJobPolicy(o)
		var v validator
		v.checkJobPolicy(s)
		for _, f := range v.Faults {
			o.r.AddAt(o.r.findSourcePath(f.Path), f)
		}
	}

	hasFailurePolicy := spec.hasField("podFailurePolicy")
	if !spec.readLearntFields(read, "podFailurePolicy", "successPolicy", "backoffLimitPerIndex", "maxFailedIndexes") {
		s.Policy = nil
	}

	isFailedByDefault := hasFailurePolicy && s.Policy != nil && !spec.hasField("podReplacementPolicy")
	if isFailedByDefault || spec.fields["podReplacementPolicy"] == "Failed" {
		s.Policy = cmp.Or(s.Policy, &JobPolicy{})
		s.Policy.ReplaceAfterStop = true
		spec.dropFields("podReplacementPolicy")
	}
	spec.dropIfEqual("podReplacementPolicy", "TerminatingOrFailed")
}

func takeJobPolicy(spec jsonObject) *JobPolicy {
	takeLimit := func(name, converted string) *int {
		spec.convertsTo(name, converted)
		if !spec.hasField(name) {
			return nil
		}
		return new(spec.takeInt(name, 0, 0, math.MaxInt32))
	}

	p := &JobPolicy{
		RetriesPerIndex:  takeLimit("backoffLimitPerIndex", "policy.retriesPerIndex"),
		MaxFailedIndexes: takeLimit("maxFailedIndexes", "policy.maxFailedIndexes"),
	}
	spec.convertsTo("successPolicy", "policy.success")

	for _, rule := range spec.takeObject("successPolicy").takeObjects("rules") {
		p.Success = append(p.Success, SuccessRule{
			rule.takeString("succeededIndexes"),
			rule.takeInt("succeededCount", 0, 1, maxPods),
		})
	}

	spec.convertsTo("podFailurePolicy", "policy.onExit")
	for _, rule := range spec.takeObject("podFailurePolicy").takeObjects("rules") {
		rule.requireFields("action")
		action := takeOneOf(rule, "action", CountFailure, IgnoreFailure, FailIndex, FailJob)
		spec.r.pathsOfConvertedField[fmt.Sprintf("policy.onExit[%d]", len(p.OnExit))] = rule.path
		if on := rule.takeObject("onExitCodes"); on.isPresent() {
			p.OnExit = append(p.OnExit, takeExitRule(on, action))
		} else if conditions := takeConditionPatterns(rule); len(conditions) > 0 {
			// An earlier leader requires a code in each rule of a CronJob's job, and 0 never matches.
			// stored: v0.4.0
			p.OnExit = append(p.OnExit, ExitRule{Action: action, Codes: []int{0}, Conditions: conditions})
		}
	}

	return p
}

// takeConditionPatterns leaves unread what it cannot use. A fault would cost a stored Job its other rules.
func takeConditionPatterns(rule jsonObject) (conditions []PodCondition) {
	var patterns []struct{ Type, Status string }
	if !rule.hasField("onPodConditions") {
		return nil
	}
	if json.Unmarshal(encodeTree(rule.fields["onPodConditions"]), &patterns) != nil || len(patterns) > maxJobRules {
		return nil
	}

	for i, pattern := range patterns {
		switch status := cmp.Or(pattern.Status, "True"); {
		case pattern.Type == "":
			rule.markUnread(fmt.Sprintf("onPodConditions[%d]", i))
		case status != "True" && status != "False":
			rule.markUnread(fmt.Sprintf("onPodConditions[%d].status", i))
		default:
			conditions = append(conditions, PodCondition{Type: pattern.Type, True: status == "True"})
		}
	}

	rule.dropFields("onPodConditions")
	return conditions
}

// writeExitRule returns the rules of a podFailurePolicy, each of which has either conditions or exit codes.
func writeExitRule(rule ExitRule) (rules []any) {
	var patterns []any
	for _, c := range rule.Conditions {
		patterns = append(patterns, map[string]any{"type": c.Type, "status": chooseWord(c.True, "True", "False")})
	}
	if patterns != nil {
		rules = append(rules, map[string]any{"action": rule.Action, "onPodConditions": patterns})
	}

	matchesCodes := rule.Except || slices.ContainsFunc(rule.Codes, func(code int) bool { return code != 0 })
	if patterns != nil && !matchesCodes {
		return rules
	}

	return append(rules, map[string]any{"action": rule.Action, "onExitCodes": map[string]any{
		"containerName": nullIfZero(rule.Container),
		"operator":      chooseWord(rule.Except, "NotIn", "In"),
		"values":        rule.Codes,
	}})
}

func takeExitRule(on jsonObject, action ExitAction) ExitRule {
	on.requireFields("operator")
	rule := ExitRule{
		Action:    action,
		Container: on.takeString("containerName"),
		Except:    takeOneOf(on, "operator", "In", "NotIn") == "NotIn",
	}

	paths, values := on.takeList("values")
	for i, value := range values {
		rule.Codes = append(rule.Codes, int(expectJSON[int64](on.r, paths[i], value, "a whole number")))
	}

	return rule
}

func (r *manifestReader) isForeignJob() bool {
	return r.kind == string(Job) && r.annotations[schema.AnnotationManagedElsewhere] == "true"
}

func (s *Set) isManagedElsewhere() bool { return s.converted != nil && s.converted.isForeignJob }
