package leader

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/scheduler"
)

const noNodes = "no nodes available to schedule pods"

// wordDiagnosis has the sentence of Kubernetes' scheduler, which people search for and programs match.
func wordDiagnosis(d scheduler.Diagnosis) string {
	if d.Nodes == 0 {
		return noNodes
	}
	if len(d.Refused) == 0 {
		return d.String()
	}

	counts := map[string]int{}
	for refusal, nodes := range d.Refused {
		counts[wordRefusal(refusal)] += nodes
	}

	var parts []string
	for words, nodes := range counts {
		parts = append(parts, fmt.Sprintf("%d %s", nodes, words))
	}

	slices.Sort(parts)
	return fmt.Sprintf("%d/%d nodes are available: %s", d.Feasible, d.Nodes, strings.Join(parts, ", "))
}

var wordsOfFilters = map[scheduler.Filter]string{
	scheduler.FilterCordon:   "node(s) were unschedulable",
	scheduler.FilterSelector: "node(s) didn't match Pod's node affinity/selector",
	scheduler.FilterPorts:    "node(s) didn't have free ports for the requested pod ports",
	scheduler.FilterSpread:   "node(s) didn't match pod topology spread constraints",
	scheduler.FilterAffinity: "node(s) didn't match pod affinity rules",
	scheduler.FilterAnti:     "node(s) didn't match pod anti-affinity rules",
}

func wordRefusal(r scheduler.Refusal) string {
	words, subject := wordsOfFilters[r.Filter], r.Detail
	lacksRoom := r.Filter == scheduler.FilterCapacity || r.Filter == scheduler.FilterResources
	label, lacksLabel := strings.CutPrefix(subject, "!")

	switch {
	case lacksRoom && subject == "pods":
		return "Too many pods"
	case lacksRoom:
		return "Insufficient " + subject
	case r.Filter == scheduler.FilterTaint:
		return "node(s) had untolerated taint {" + subject + "}"
	case words == "":
		return r.String()
	case subject == "":
		return words
	case lacksLabel:
		return words + " (missing required label " + label + ")"
	}

	return words + " (" + subject + ")"
}
