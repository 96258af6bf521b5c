package kindcheck

// checkEvent is for both groups. Most faults have the paths of the core group.
func checkEvent(o value) {
	if !o.at("apiVersion").is("events.k8s.io/v1") {
		checkEventReport(o, o.at("involvedObject"), o.at("reportingComponent"), o.at("message"))
		return
	}

	subject := o.at("regarding").reportedAt(o.at("involvedObject"))
	note := o.at("note").reportedAt(o.at("message"))
	checkEventReport(o, subject, o.at("reportingController"), note)

	if series := o.at("series"); series.isSet() {
		series.at("count").atLeast(2)
		series.at("lastObservedTime").require()
	}

	deprecated := []value{
		o.at("deprecatedFirstTimestamp").reportedAt(o.at("firstTimestamp")),
		o.at("deprecatedLastTimestamp").reportedAt(o.at("lastTimestamp")),
		o.at("deprecatedCount").reportedAt(o.at("count")),
		o.at("deprecatedSource").reportedAt(o.at("source")),
	}

	if o.isUpdate {
		o.immutableMembers("reason", "type", "eventTime", "action", "related", "reportingController",
			"reportingInstance")
		for _, member := range append(deprecated, subject, note) {
			member.immutable()
		}
		return
	}

	o.at("metadata.name").match(subdomain)
	o.at("eventTime").require()
	o.at("type").invalidIf(!o.at("type").is("Normal", "Warning"), "must be Normal or Warning")
	for _, member := range deprecated {
		member.invalidIf(!member.isEmpty(), "must not be set in this group")
	}
}

// checkEventReport asks little of an event without eventTime, which is what older clients write.
func checkEventReport(o, subject, controller, message value) {
	const elsewhere = "does not match the event's namespace"
	home := o.at("metadata.namespace")
	namespace := subject.at("namespace")
	if !o.at("eventTime").isSet() {
		namespace.invalidIf(!namespace.is(home.text()) && (namespace.isSet() || !home.is("default")), elsewhere)
		return
	}

	namespace.invalidIf(namespace.isEmpty() && !home.is("default", "kube-system"), elsewhere)
	controller.require()
	controller.orEmpty().match(qualifiedName)
	message.match(upTo(1024))
	for _, name := range []string{"reportingInstance", "action", "reason"} {
		o.at(name).require(upTo(128))
	}
}
