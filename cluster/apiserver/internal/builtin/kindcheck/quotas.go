package kindcheck

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// What a quota can limit by a name without "/", besides huge pages.
var (
	computeKeys = []string{"cpu", "requests.cpu", "limits.cpu", "memory", "requests.memory", "limits.memory"}
	storageKeys = []string{
		"ephemeral-storage", "requests.ephemeral-storage", "limits.ephemeral-storage", "requests.storage",
	}
	countKeys = []string{
		"configmaps", "persistentvolumeclaims", "pods", "replicationcontrollers", "resourcequotas", "secrets",
		"services", "services.loadbalancers", "services.nodeports",
	}

	plainQuotaKeys = slices.Concat(computeKeys, storageKeys, countKeys)
	podKeys        = append([]string{"pods"}, computeKeys...)
)

// keysOfScope has the plain keys that a quota with the scope may have.
var keysOfScope = map[string][]string{
	"Terminating":               podKeys,
	"NotTerminating":            podKeys,
	"BestEffort":                {"pods"},
	"NotBestEffort":             podKeys,
	"PriorityClass":             podKeys,
	"CrossNamespacePodAffinity": podKeys,
	"VolumeAttributesClass":     {"persistentvolumeclaims", "requests.storage"},
}

func checkQuota(o value) {
	for _, list := range o.present("spec.hard", "status.hard", "status.used") {
		for name, amount := range list.entries() {
			amount.with(name).match(qualifiedName, quotaKey)
			checkAmount(name, amount)
		}
	}

	hard := o.at("spec.hard")
	scopes := o.at("spec.scopes")
	checkScopes(scopes, scopes, scopes.items(), hard)
	scopes.invalidIf(o.isUpdate && !slices.Equal(setOf(scopes), setOf(scopes.old())), immutableText)

	expressions := o.at("spec.scopeSelector.matchExpressions")
	checkScopes(expressions, expressions.at("scopeName"), expressions.column("scopeName"), hard)
	for _, expression := range expressions.items() {
		checkScopeExpression(expression.reportedAt(expressions))
	}
}

// setOf returns the distinct texts of a list, sorted.
func setOf(list value) (texts []string) {
	for _, item := range list.items() {
		texts = append(texts, item.text())
	}

	slices.Sort(texts)
	return slices.Compact(texts)
}

// quotaKey refuses a mistyped key, which would limit nothing.
func quotaKey(key string) []string {
	isHugePages := strings.HasPrefix(strings.TrimPrefix(key, "requests."), corev1.ResourceHugePagesPrefix)
	isKnown := strings.Contains(key, "/") || isHugePages || slices.Contains(plainQuotaKeys, key)
	return unless(isKnown, "must be a standard resource for quota")
}

func checkAmount(name string, amount value) {
	q := amount.quantity()
	amount.invalidIf(q.Sign() < 0, "must be greater than or equal to 0")

	isCounted := slices.Contains(countKeys, name) ||
		isWholeResource(corev1.ResourceName(name)) && !strings.HasPrefix(name, "requests.")
	isWhole := q.RoundUp(0)
	amount.invalidIf(isCounted && !isWhole, "must be an integer")
}

// checkScopes reports an unknown scope at unknown, and the other faults at list.
func checkScopes(list, unknown value, scopes []value, hard value) {
	seen := map[string]bool{}
	for _, scope := range scopes {
		allowed, isKnown := keysOfScope[scope.text()]
		scope.reportedAt(unknown).invalidIf(!isKnown, "is no scope of quotas")
		if !isKnown || seen[scope.text()] {
			continue
		}

		seen[scope.text()] = true
		for key := range hard.entries() {
			isOutside := !strings.Contains(key, "/") && quotaKey(key) == nil && !slices.Contains(allowed, key)
			scope.reportedAt(list).invalidIf(isOutside, "does not apply to the resource "+key)
		}
	}

	list.invalidIf(seen["BestEffort"] && seen["NotBestEffort"] || seen["Terminating"] && seen["NotTerminating"],
		"has scopes that exclude each other")
}

func checkScopeExpression(e value) {
	operator := e.at("operator")
	hasValues := e.at("scopeName").is("PriorityClass", "VolumeAttributesClass")
	isKnown := keysOfScope[e.at("scopeName").text()] != nil
	operator.invalidIf(isKnown && !hasValues && !operator.is("Exists"), "must be Exists for this scope")

	switch values := e.at("values"); operator.text() {
	case "In", "NotIn":
		values.require()
	case "Exists", "DoesNotExist":
		values.invalidIf(!values.isEmpty(), "must be empty with this operator")
	default:
		operator.invalidIf(true, "must be In, NotIn, Exists or DoesNotExist")
	}
}
