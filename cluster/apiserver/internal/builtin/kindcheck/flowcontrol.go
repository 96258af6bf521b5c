package kindcheck

import (
	"math"
	"strings"
)

func checkFlowSchema(o value) {
	spec := o.at("spec")
	spec.at("priorityLevelConfiguration.name").require(subdomain)
	spec.at("distinguisherMethod.type").oneOf("ByNamespace", "ByUser")

	precedence := spec.at("matchingPrecedence")
	precedence.between(1, 10_000)
	precedence.invalidIf(precedence.number() == 1 && !o.at("metadata.name").is("exempt"),
		`is reserved for the schema "exempt"`)

	for _, rule := range spec.at("rules").items() {
		rule.at("subjects").require()
		for _, subject := range rule.at("subjects").items() {
			checkFlowSubject(subject)
		}

		rule.missingIf(len(rule.present("resourceRules", "nonResourceRules")) == 0,
			"must have resourceRules or nonResourceRules")
		for _, resources := range rule.at("resourceRules").items() {
			checkFlowResources(resources)
		}
		for _, urls := range rule.at("nonResourceRules").items() {
			checkFlowVerbs(urls.at("verbs"))
			for _, url := range requireWildcardList(urls.at("nonResourceURLs")) {
				url.match(absolutePath, urlPattern)
			}
		}
	}
}

func checkFlowSubject(subject value) {
	kind := subject.at("kind")
	if !kind.is("Group", "ServiceAccount", "User") {
		kind.oneOf("Group", "ServiceAccount", "User")
		return
	}

	for _, name := range []string{"group", "serviceAccount", "user"} {
		member := subject.at(name)
		isChosen := strings.EqualFold(name, kind.text())
		member.missingIf(isChosen && !member.isSet(), "")
		member.forbiddenIf(!isChosen && member.isSet(), "does not go with the subject's kind")
	}

	for _, name := range subject.present("group.name", "user.name") {
		name.require()
	}

	if account := subject.at("serviceAccount"); account.isSet() {
		account.at("namespace").require(dnsLabel)
		if name := account.at("name"); !name.is("*") {
			name.require(subdomain)
		}
	}
}

// requireWildcardList checks a list that has either "*" or names, and returns the names.
func requireWildcardList(list value) []value {
	list.require()
	if !list.contains("*") {
		return list.items()
	}

	list.invalidIf(list.length() > 1, `may have nothing beside "*"`)
	return nil
}

func checkFlowVerbs(verbs value) {
	for _, verb := range requireWildcardList(verbs) {
		verb.reportedAt(verbs).oneOf("create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update",
			"watch")
	}
}

func checkFlowResources(rule value) {
	checkFlowVerbs(rule.at("verbs"))
	requireWildcardList(rule.at("apiGroups"))
	requireWildcardList(rule.at("resources"))

	if namespaces := rule.at("namespaces"); !namespaces.isEmpty() || !rule.at("clusterScope").isTrue() {
		for _, namespace := range requireWildcardList(namespaces) {
			namespace.match(dnsLabel)
		}
	}
}

func urlPattern(url string) []string {
	isPlain := !strings.ContainsAny(strings.TrimSuffix(url, "/*"), "* ") && !strings.Contains(url, "//")
	return unless(isPlain, `must have no space and no "//", and "*" only as its last step`)
}

func checkPriorityLevel(o value) {
	spec := o.at("spec")
	level := spec.at("type")
	level.oneOf("Exempt", "Limited")
	level.invalidIf(level.is("Exempt") != o.at("metadata.name").is("exempt"),
		`must be Exempt for the level "exempt", and only for that`)

	limited := spec.at("limited")
	limited.missingIf(level.is("Limited") && !limited.isSet(), "")
	limited.forbiddenIf(level.is("Exempt") && limited.isSet(), "is only for the type Limited")
	spec.at("exempt").forbiddenIf(level.is("Limited") && spec.at("exempt").isSet(), "is only for the type Exempt")

	for _, shares := range spec.present("limited", "exempt") {
		shares.at("nominalConcurrencyShares").atLeast(0)
		shares.at("lendablePercent").between(0, 100)
		shares.at("borrowingLimitPercent").atLeast(0)
	}

	checkLimitResponse(limited.at("limitResponse"))
}

func checkLimitResponse(response value) {
	response.at("type").oneOf("Queue", "Reject")

	queuing := response.at("queuing")
	queuing.missingIf(response.at("type").is("Queue") && !queuing.isSet(), "")
	queuing.forbiddenIf(response.at("type").is("Reject") && queuing.isSet(), "is only for the type Queue")
	queuing.at("queueLengthLimit").atLeast(1)

	queues := queuing.at("queues")
	queues.between(1, 10_000_000)

	hand := queuing.at("handSize")
	hand.between(1, queues.number())
	hand.invalidIf(math.Log2(float64(queues.number()))*float64(hand.number()) > 60,
		"takes more than 60 bits of a hash to choose among so many queues")
}
