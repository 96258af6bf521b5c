package page

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// query is what a request asks of the state.
type query struct {
	scope
	filter, nodeFilter string
	kind, name         string // of the pod, set or node in view; empty for the overview
}

func parseQuery(values url.Values, s scope) (query, error) {
	for _, name := range []string{"filter", "nodes", "view"} {
		text := strings.TrimSpace(values.Get(name))
		if len(text) > maxFilterBytes || name != "view" && len(strings.Fields(text)) > maxFilterWords {
			return query{}, fmt.Errorf("%s: must have at most %d bytes and %d words",
				name, maxFilterBytes, maxFilterWords)
		}
	}

	q := query{
		scope:      s,
		filter:     strings.TrimSpace(values.Get("filter")),
		nodeFilter: strings.TrimSpace(values.Get("nodes")),
	}

	q.kind, q.name, _ = strings.Cut(values.Get("view"), "/")
	if values.Get("view") != "" && (q.name == "" || !slices.Contains([]string{"pod", "set", "node"}, q.kind)) {
		return query{}, errors.New("view: must be pod/NAMESPACE/NAME, set/NAME or node/NAME")
	}

	return q, nil
}

// key is the same for the queries of one user that have the same answer.
func (q query) key() string { return fmt.Sprintf("%#v", q) }

// selectsPod leaves out the filter.
func (q *query) selectsPod(p *listedPod) bool {
	isInView := q.kind == "" || q.kind == "pod" && p.key == q.name || q.kind == "set" && p.set == q.name ||
		q.kind == "node" && p.node == q.name
	return isInView && q.covers(p.key)
}
