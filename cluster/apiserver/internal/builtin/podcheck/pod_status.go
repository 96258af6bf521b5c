package podcheck

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

func checkPodStatus(at place, old, now *corev1.Pod) {
	was, is := &old.Status, &now.Status
	atLeast(at.in("observedGeneration"), is.ObservedGeneration, 0)
	each(at.in("conditions"), is.Conditions, func(at place, c *corev1.PodCondition) {
		at.in("Type").matches(string(c.Type), labelKey)
		atLeast(at.in("observedGeneration"), c.ObservedGeneration, 0)
	})

	at.in("nominatedNodeName").optional(is.NominatedNodeName, subdomain)
	isNominated := is.NominatedNodeName != "" && is.NominatedNodeName != was.NominatedNodeName
	at.in("nominatedNodeName").forbidIf(isNominated && old.Spec.NodeName != "", "the pod has a node already")

	if is.QOSClass != "" { // a client that leaves the class out keeps it
		at.in("qosClass").immutable(was.QOSClass, is.QOSClass)
	}

	checkPodAddresses(at, is)
	checkClaimStatuses(at.in("resourceClaimStatuses"), now)

	spec := &old.Spec
	if mayRestartAll(spec) {
		was = &corev1.PodStatus{} // no container has ended for good
	}

	checkStates(at.in("containerStatuses"), was.ContainerStatuses, is.ContainerStatuses,
		spec.Containers, spec.RestartPolicy)
	checkStates(at.in("initContainerStatuses"), was.InitContainerStatuses, is.InitContainerStatuses,
		spec.InitContainers, spec.RestartPolicy)
	checkStates(at.in("ephemeralContainerStatuses"), was.EphemeralContainerStatuses, is.EphemeralContainerStatuses,
		nil, corev1.RestartPolicyNever)
}

func checkPodAddresses(at place, status *corev1.PodStatus) {
	var ofPod, ofHost []string
	for _, addr := range status.PodIPs {
		ofPod = append(ofPod, addr.IP)
	}
	for _, addr := range status.HostIPs {
		ofHost = append(ofHost, addr.IP)
	}

	if status.PodIP != "" && (len(ofPod) == 0 || ofPod[0] != status.PodIP) { // the older field counts
		ofPod = []string{status.PodIP}
	}

	checkFamilies(at.in("podIPs"), ofPod)
	checkFamilies(at.in("hostIPs"), ofHost)
	at.in("hostIPs").item(0).in("ip").invalidIf(len(ofHost) > 0 && ofHost[0] != status.HostIP, "must equal hostIP")
}

func checkFamilies(at place, addresses []string) {
	inV6 := 0
	for i, text := range addresses {
		checkAddress(at.item(i), text)
		inV6 += countTrue(strings.Contains(text, ":"))
	}
	at.invalidIf(inV6 > 1 || len(addresses)-inV6 > 1, "may have only one address of each family")
}

func checkClaimStatuses(at place, p *corev1.Pod) {
	claims, seen := names{}, names{}
	for _, claim := range p.Spec.ResourceClaims {
		claims[claim.Name] = true
	}

	each(at, p.Status.ResourceClaimStatuses, func(at place, s *corev1.PodResourceClaimStatus) {
		at.in("name").invalidIf(!claims[s.Name], "must be in spec.resourceClaims")
		seen.addUnique(at.in("name"), s.Name)
		at.in("name").matchesIfSet(s.ResourceClaimName, subdomain)
	})
}

// checkStates refuses to revive a container that has ended for good.
func checkStates(at place, old, now []corev1.ContainerStatus, all []corev1.Container, policy corev1.RestartPolicy) {
	byName := map[string]corev1.Container{}
	for _, c := range all {
		byName[c.Name] = c
	}

	isOver := names{}
	for _, s := range old {
		c, end := byName[s.Name], s.State.Terminated
		own := cmp.Or(corev1.RestartPolicy(valueOf(c.RestartPolicy)), policy)
		isOver[s.Name] = end != nil && len(c.RestartPolicyRules) == 0 &&
			(own == corev1.RestartPolicyNever || own == corev1.RestartPolicyOnFailure && end.ExitCode == 0)
	}

	each(at, now, func(at place, s *corev1.ContainerStatus) {
		at.in("state").forbidIf(isOver[s.Name] && s.State.Terminated == nil, "the container has ended for good")
		if user := valueOf(s.User).Linux; user != nil {
			checkID(at.in("user.linux.uid"), &user.UID)
			checkID(at.in("user.linux.gid"), &user.GID)
			each(at.in("user.linux.supplementalGroups"), user.SupplementalGroups, checkID)
		}
	})
}

func mayRestartAll(spec *corev1.PodSpec) bool {
	restartsAll := func(rule corev1.ContainerRestartRule) bool { return rule.Action == "RestartAllContainers" }
	return slices.ContainsFunc(slices.Concat(spec.InitContainers, spec.Containers), func(c corev1.Container) bool {
		return slices.ContainsFunc(c.RestartPolicyRules, restartsAll)
	})
}
