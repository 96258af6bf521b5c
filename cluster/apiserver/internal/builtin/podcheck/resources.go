package podcheck

import (
	"fmt"
	"path"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

func isHugePages(name corev1.ResourceName) bool {
	return strings.HasPrefix(string(name), corev1.ResourceHugePagesPrefix)
}

func isCompute(name corev1.ResourceName) bool {
	return name == corev1.ResourceCPU || name == corev1.ResourceMemory
}

func isContainerResource(name corev1.ResourceName) bool {
	return isCompute(name) || name == corev1.ResourceEphemeralStorage || isHugePages(name)
}

// isExtended reports whether a resource has a domain other than Kubernetes' own.
func isExtended(name corev1.ResourceName) bool {
	return strings.Contains(string(name), "/") && !strings.Contains(string(name), corev1.ResourceDefaultNamespacePrefix)
}

func checkResourceName(at place, name corev1.ResourceName) {
	if isCompute(name) {
		return
	}

	text := string(name)
	at.matches(text, labelKey)
	at.invalidIf(isExtended(name) && strings.HasPrefix(text, "requests."), `must not begin with "requests."`)
	if !isContainerResource(name) && !strings.Contains(text, "/") {
		fault := field.Invalid(at.path(), text, "must be a standard resource for containers, or have a domain")
		at.add(fault.WithOrigin(containersOnly))
	}
}

func checkAmounts(list place, amounts corev1.ResourceList) (hasCompute, hasHugePages bool) {
	for name, amount := range amounts {
		at := list.key(string(name))
		checkResourceName(at, name)
		if amount.Sign() < 0 {
			at.invalid(amount.String(), apivalidation.IsNegativeErrorMsg)
		}
		if isExtended(name) && amount.MilliValue()%1000 != 0 {
			at.invalid(amount.String(), "must be an integer")
		}

		hasCompute = hasCompute || isCompute(name)
		if text, isPages := strings.CutPrefix(string(name), corev1.ResourceHugePagesPrefix); isPages {
			hasHugePages = true
			size := parsePageSize(text)
			at.invalidIf(size <= 0 || amount.Value()%size != 0, "must be a multiple of the page size")
		}
	}

	return hasCompute, hasHugePages
}

// hugeExponent matches the quantities that take very long to expand.
var hugeExponent = regexp.MustCompile(`[eE][-+]?\d{3}`)

// parsePageSize returns bytes, or 0 for a malformed size.
func parsePageSize(text string) int64 {
	if len(text) > validation.DNS1123LabelMaxLength || hugeExponent.MatchString(text) {
		return 0
	}
	size, _ := resource.ParseQuantity(text)
	return size.Value()
}

func (p *pod) checkResources(at place, r *corev1.ResourceRequirements) {
	limitsCompute, limitsPages := checkAmounts(at.in("limits"), r.Limits)
	asksCompute, asksPages := checkAmounts(at.in("requests"), r.Requests)
	at.forbidIf((limitsPages || asksPages) && !limitsCompute && !asksCompute, "huge pages need cpu or memory too")

	for name, request := range r.Requests {
		limit, hasLimit := r.Limits[name]
		isExact := isExtended(name) || isHugePages(name)

		switch {
		case !hasLimit && isExact:
			at.in("limits").requireIf(true, string(name)+" cannot be overcommitted, and so needs a limit")
		case !hasLimit:
		case isExact && request.Cmp(limit) != 0:
			at.in("requests").invalid(request.String(),
				fmt.Sprintf("must be equal to %s limit of %s", name, limit.String()))
		case request.Cmp(limit) > 0:
			at.in("requests").invalid(request.String(),
				fmt.Sprintf("must be less than or equal to %s limit of %s", name, limit.String()))
		}
	}

	p.checkClaimUses(at.in("claims"), r.Claims)
}

// checkClaimUses lets a container use a claim either as a whole, or by some of its requests.
func (p *pod) checkClaimUses(at place, uses []corev1.ResourceClaim) {
	used, parts := names{}, names{}
	each(at, uses, func(at place, use *corev1.ResourceClaim) {
		at.required(use.Name)
		if use.Name == "" {
			return
		}

		p.claims.mustHave(at, use.Name)
		at.in("request").optional(use.Request, dnsLabel)

		isUsed := used.repeats(use.Name)
		if isUsed && (use.Request == "" || parts[use.Name]) {
			at.add(field.Duplicate(at.path(), use.Name))
		} else {
			parts.addUnique(at, path.Join(use.Name, use.Request))
		}
	})
}

func (p *pod) checkResourceClaim(at place, claim *corev1.PodResourceClaim) {
	at.in("name").required(claim.Name, dnsLabel)
	p.claims.addUnique(at.in("name"), claim.Name)

	at.in("resourceClaimName").matchesIfSet(claim.ResourceClaimName, subdomain)
	at.in("resourceClaimTemplateName").matchesIfSet(claim.ResourceClaimTemplateName, subdomain)
	at.invalidIf((claim.ResourceClaimName == nil) == (claim.ResourceClaimTemplateName == nil),
		"must have exactly one of resourceClaimName and resourceClaimTemplateName")
}

func (p *pod) checkResizePolicy(at place, policies []corev1.ContainerResizePolicy) {
	seen := names{}
	for i, policy := range policies {
		seen.addUnique(at.item(i), string(policy.ResourceName))
		requireOneOf(at, policy.ResourceName, "cpu", "memory")
		requireOneOf(at, policy.RestartPolicy, "NotRequired", "RestartContainer")
		at.invalidIf(p.RestartPolicy == corev1.RestartPolicyNever && policy.RestartPolicy != corev1.NotRequired,
			"must be NotRequired in a pod whose restartPolicy is Never")
	}
}
