package kindcheck

import (
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
)

// checkRole is also for a ClusterRole.
func checkRole(o value) {
	for _, rule := range o.at("rules").items() {
		rule.at("verbs").require()

		urls := rule.at("nonResourceURLs")
		if urls.isEmpty() {
			rule.at("apiGroups").require()
			rule.at("resources").require()
			continue
		}

		urls.invalidIf(o.at("kind").is("Role"), "are only for a ClusterRole")
		urls.invalidIf(len(rule.present("apiGroups", "resources", "resourceNames")) > 0,
			"may not be in one rule with resources")
	}

	if aggregation := o.at("aggregationRule"); aggregation.isSet() {
		selectors := aggregation.at("clusterRoleSelectors")
		selectors.require()
		for _, selector := range selectors.items() {
			checkSelector(selector)
		}
	}
}

// checkBinding is for a RoleBinding or a ClusterRoleBinding.
func checkBinding(o value) {
	role := o.at("roleRef")
	role.at("apiGroup").oneOf(rbacv1.GroupName)
	role.at("name").require(pathSegment)
	role.invalidIf(role.hasChanged(), "cannot change roleRef: "+immutableText)

	isNamespaced := o.at("kind").is("RoleBinding")
	if isNamespaced {
		role.at("kind").oneOf("Role", "ClusterRole")
	} else {
		role.at("kind").oneOf("ClusterRole")
	}

	for _, subject := range o.at("subjects").items() {
		subject.at("kind").oneOf(rbacv1.ServiceAccountKind, rbacv1.UserKind, rbacv1.GroupKind)
		switch subject.at("kind").text() {
		case rbacv1.ServiceAccountKind:
			subject.at("name").require(subdomain)
			subject.at("apiGroup").oneOf("")
			subject.at("namespace").missingIf(!isNamespaced && subject.at("namespace").isEmpty(), "")
		case rbacv1.UserKind, rbacv1.GroupKind:
			subject.at("name").require()
			subject.at("apiGroup").oneOf(rbacv1.GroupName)
		default:
			subject.at("name").require()
		}
	}
}

func checkTrustBundle(o value) {
	o.at("spec.trustBundle").require()
	signer := o.at("spec.signerName")
	signer.immutable()

	name := o.at("metadata.name")
	prefix := name.text()[:max(strings.LastIndexByte(name.text(), ':'), 0)]
	name.invalidIf(prefix != strings.ReplaceAll(signer.text(), "/", ":"),
		`must be SIGNER:NAME with ":" for the signer's "/", or without a signer have no ":"`)
}
