package podcheck

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
)

const maxPolicyRules = 20

func checkFailurePolicy(at place, spec *batchv1.JobSpec) {
	if spec.PodFailurePolicy == nil {
		oneOfIfSet(at.in("podReplacementPolicy"), spec.PodReplacementPolicy, "Failed", "TerminatingOrFailed")
		return
	}

	oneOfIfSet(at.in("podReplacementPolicy"), spec.PodReplacementPolicy, "Failed")
	at = at.in("podFailurePolicy.rules")
	at.maxItems(len(spec.PodFailurePolicy.Rules), maxPolicyRules)

	containers := containerNames(&spec.Template.Spec)
	each(at, spec.PodFailurePolicy.Rules, func(at place, rule *batchv1.PodFailurePolicyRule) {
		requireOneOf(at.in("action"), rule.Action, "Count", "FailIndex", "FailJob", "Ignore")
		at.in("action").invalidIf(rule.Action == "FailIndex" && spec.BackoffLimitPerIndex == nil,
			"FailIndex needs backoffLimitPerIndex")

		at.invalidIf((rule.OnExitCodes == nil) == (len(rule.OnPodConditions) == 0),
			"must have exactly one of onExitCodes and onPodConditions")
		if rule.OnExitCodes != nil {
			checkExitCodes(at.in("onExitCodes"), rule.OnExitCodes, containers)
		}

		at.in("onPodConditions").maxItems(len(rule.OnPodConditions), maxPolicyRules)
		for i, pattern := range rule.OnPodConditions {
			at := at.in("onPodConditions").item(i)
			at.in("type").matches(string(pattern.Type), labelKey)
			requireOneOf(at.in("status"), pattern.Status, "False", "True", "Unknown")
		}
	})
}

func checkExitCodes(at place, codes *batchv1.PodFailurePolicyOnExitCodesRequirement, containers names) {
	requireOneOf(at.in("operator"), codes.Operator, "In", "NotIn")
	if name := codes.ContainerName; name != nil && !containers[*name] {
		at.in("containerName").invalid(*name, "the template has no such container")
	}

	at = at.in("values")
	at.invalidIf(len(codes.Values) == 0, "must not be empty")
	at.invalidIf(!slices.IsSorted(codes.Values), "must be in ascending order")
	at.maxItems(len(codes.Values), 255)

	seen := names{}
	for i, code := range codes.Values {
		at.item(i).invalidIf(code == 0 && codes.Operator == "In", "0 is no failure")
		seen.addUnique(at.item(i), fmt.Sprint(code))
	}
}

func checkSuccessPolicy(at place, spec *batchv1.JobSpec) {
	if spec.SuccessPolicy == nil || !isIndexed(spec) {
		at.invalidIf(spec.SuccessPolicy != nil, needsIndexes)
		return
	}

	rules, completions := spec.SuccessPolicy.Rules, valueOf(spec.Completions)
	at.in("rules").requireIf(len(rules) == 0, "")
	at.in("rules").maxItems(len(rules), maxPolicyRules)

	each(at.in("rules"), rules, func(at place, rule *batchv1.SuccessPolicyRule) {
		at.requireIf(*rule == batchv1.SuccessPolicyRule{}, "must have succeededIndexes or succeededCount")

		candidates := completions
		if text := rule.SucceededIndexes; text != nil {
			at.in("succeededIndexes").maxLength(*text, 64<<10)
			candidates = 0
			for _, r := range checkIndexes(at.in("succeededIndexes"), *text, completions) {
				candidates += r.last - r.first + 1
			}
		}

		if rule.SucceededCount != nil {
			between(at.in("succeededCount"), *rule.SucceededCount, 0, candidates)
		}
	})
}

type indexRange struct{ first, last int32 }

// checkIndexes returns the ranges of a text such as "1,3-5", or nil after a fault.
func checkIndexes(at place, text string, completions int32) (ranges []indexRange) {
	if text == "" {
		return nil
	}

	previous := int64(-1)
	for part := range strings.SplitSeq(text, ",") {
		var ends []int32
		for number := range strings.SplitSeq(part, "-") {
			index, err := strconv.ParseInt(number, 10, 32)
			if err != nil || index <= previous || index >= int64(completions) || len(ends) == 2 {
				at.invalid(part, `must be ascending indexes below completions, as in "1,3-5"`)
				return nil
			}
			previous, ends = index, append(ends, int32(index))
		}

		ranges = append(ranges, indexRange{ends[0], ends[len(ends)-1]})
	}

	return ranges
}
