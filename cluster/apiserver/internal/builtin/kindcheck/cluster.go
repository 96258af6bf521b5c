package kindcheck

import (
	"slices"
	"strings"

	nodev1 "k8s.io/api/node/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
)

// takeAnyFinalizer has the kinds whose finalizers need no domain, like those of custom resources.
var takeAnyFinalizer = []string{
	"Event", "Lease.coordination.k8s.io", "PodDisruptionBudget.policy", "RuntimeClass.node.k8s.io",
}

func checkFinalizers(kind schema.GroupKind, o value) {
	if !slices.Contains(takeAnyFinalizer, kind.String()) {
		for _, name := range o.at("metadata.finalizers").items() {
			name.match(finalizerName)
		}
	}
}

func finalizerName(name string) []string {
	isStandard := name == "kubernetes" || name == "orphan" || name == "foregroundDeletion"
	return unless(isStandard || strings.Contains(name, "/"), "must have a domain, as in example.com/name")
}

func checkNamespace(o value) {
	finalizers := o.at("spec.finalizers")
	for _, name := range finalizers.items() {
		name.reportedAt(finalizers).match(qualifiedName, finalizerName)
	}

	want := "Active"
	if o.at("metadata.deletionTimestamp").isSet() {
		want = "Terminating"
	}

	phase := o.at("status.phase").reportedAt(o.at("status.Phase"))
	phase.invalidIf(phase.hasChanged() && !phase.is(want), "must be "+want+", which follows from deletionTimestamp")
}

func checkNode(o value) {
	taints := o.at("spec.taints").reportedAt(o.at("metadata.taints")).items()
	unique(taints, "key", "effect")
	for _, taint := range taints {
		taint.at("key").match(qualifiedName)
		taint.at("value").match(labelValue)
		taint.at("effect").requireOneOf("NoSchedule", "PreferNoSchedule", "NoExecute")
	}

	networks := o.at("spec.podCIDRs")
	checkDualStack(networks)
	for _, network := range networks.items() {
		network.match(cidr)
	}

	for _, member := range []value{networks, o.at("spec.providerID")} {
		member.forbiddenIf(member.hasChanged() && !member.old().isEmpty(), "may not change once it is set")
	}

	for _, list := range o.at("status").present("capacity", "allocatable") {
		for name, amount := range list.entries() {
			checkAmount(name, amount.reportedAt(list.at(name)))
		}
	}

	if o.isUpdate {
		unique(o.at("status.addresses").items())
	}
}

func checkLease(o value) {
	spec := o.at("spec")
	spec.at("leaseDurationSeconds").atLeast(1)
	spec.at("leaseTransitions").atLeast(0)
}

const maxUserPriority = 1_000_000_000

// SystemPriorities has the values of the PriorityClasses that every cluster has.
var SystemPriorities = map[string]int32{
	"system-cluster-critical": 2 * maxUserPriority,
	"system-node-critical":    2*maxUserPriority + 1000,
}

func checkPriorityClass(o value) {
	policy := o.at("preemptionPolicy")
	policy.immutable()
	o.frozenMembers("value")
	if o.isUpdate {
		return
	}

	policy.requireOneOf("PreemptLowerPriority", "Never")

	name := o.at("metadata.name")
	priority := o.at("value")
	if strings.HasPrefix(name.text(), "system-") {
		want, isKnown := SystemPriorities[name.text()]
		name.forbiddenIf(!isKnown || priority.number() != int64(want) || o.at("globalDefault").isTrue(),
			`the prefix "system-" is reserved for the cluster's own classes`)
	} else {
		priority.forbiddenIf(priority.number() > maxUserPriority, "must be at most 1000000000")
	}
}

func checkRuntimeClass(o value) {
	o.at("handler").match(dnsLabel)
	o.at("handler").immutable()

	for name, amount := range o.at("overhead.podFixed").reportedAt(o.at("overhead.limits")).entries() {
		amount.with(name).match(qualifiedName, containerResource)
		checkAmount(name, amount)
	}

	scheduling := o.at("scheduling")
	checkLabels(scheduling.at("nodeSelector"))

	tolerations := scheduling.at("tolerations")
	reported := tolerations.path.Child("tolerations")
	o.add(podcheck.Tolerations(typed[nodev1.Scheduling](scheduling).Tolerations, reported)...)
	unique(tolerations.items(), "key", "operator", "value", "effect")
}

func checkMigration(o value) {
	o.at("spec.resource.resource").require()
	o.at("spec").immutable()
}
