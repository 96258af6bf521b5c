package doctor

import "strings"

// upkeepFacts are the settings with which the machine's routine jobs would disturb the node.
type upkeepFacts struct {
	flushedBy []string // the unit and the files of nftables that delete all rules
	// forwardingOffIn has the file that turns forwarding off, by whether that is for IPv6.
	forwardingOffIn map[bool]string
	managedLinks    []string // the node's interfaces that systemd-networkd manages
	isDirCleaned    bool     // by systemd-tmpfiles
}

func (e exam) checkUpkeep() (findings []Finding) {
	u := e.upkeep
	if len(u.flushedBy) > 0 && e.hasPodNetwork() {
		findings = append(findings, newFinding(Warning,
			`A restart of nftables deletes the node's rules for a moment, by "flush ruleset" in %s.`,
			strings.Join(u.flushedBy, " and ")).
			withAdvice("Let nftables delete only its own tables: see cluster/orchestrator/docs/maintenance.md#configure-nftables."))
	}

	for _, pods := range e.network.Pods {
		if file := u.forwardingOffIn[pods.Addr().Is6()]; file != "" {
			findings = append(findings, newFinding(Warning,
				"%s turns forwarding off, so the pods in %v stall for a moment whenever it is applied.", file, pods).
				withAdvice("Remove that line. The node forwards only the traffic of pods."))
		}
	}

	if len(u.managedLinks) > 0 {
		const unmanaged = `[Match]\nName=` + podLinkPrefix + `* ` + nodeLinkPrefix + `*\n[Link]\nUnmanaged=yes\n`
		findings = append(findings, newFinding(Warning,
			"systemd-networkd manages the node's interface %s, and may delete its routes.", u.managedLinks[0]).
			withCommands("printf '"+unmanaged+"' >/etc/systemd/network/00-clusterparts.network", "networkctl reload"))
	}

	if u.isDirCleaned {
		findings = append(findings, newFinding(Warning, "systemd-tmpfiles may delete old files in %s.", e.Node.Dir).
			withAdvice("Stop the node and its containers, and move the directory with all its files."))
	}

	return orPassed(findings, "No known setting lets the machine's routine jobs disturb the node.")
}
