package api

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
)

const e2bPageSize = 100

// e2bFilter selects sandboxes. An empty field selects all.
type e2bFilter struct {
	metadata url.Values
	states   []string
	template string
	since    time.Time
}

func parseE2BFilter(query url.Values) (f e2bFilter, err error) {
	f.template = templateName(query.Get("template"))

	f.metadata, err = url.ParseQuery(query.Get("metadata"))
	if err != nil {
		return f, invalid("metadata", "must have the form of a query, such as user=alice&app=chat")
	}

	f.states = strings.FieldsFunc(strings.Join(query["state"], ","), func(r rune) bool { return r == ',' })
	for _, state := range f.states {
		if state != stateRunning && state != statePaused {
			return f, invalid("state", "is %.40q; must be running or paused", state)
		}
	}

	if query.Has("startedAfter") {
		f.since, err = time.Parse(time.RFC3339, query.Get("startedAfter"))
		if err != nil {
			return f, invalid("startedAfter", "must be a time as in RFC 3339")
		}
	}

	return f, nil
}

func (f e2bFilter) matches(box sandbox) bool {
	for name := range f.metadata {
		value, isSet := box.Spec.Labels[unescapeAgain(name)]
		if !isSet || value != unescapeAgain(f.metadata.Get(name)) {
			return false
		}
	}

	hasState := len(f.states) == 0 || slices.Contains(f.states, box.e2bState())
	hasTemplate := slices.Contains([]string{"", box.Pool, box.Spec.Snapshot}, f.template)
	return hasState && hasTemplate && !box.Created.Before(f.since)
}

// unescapeAgain is for the names and values of metadata, which the SDKs escape once more than a query needs.
func unescapeAgain(text string) string {
	if plain, err := url.PathUnescape(text); err == nil {
		return plain
	}
	return text
}

func (e *e2b) listSandboxes(ctx context.Context, r *request) error {
	filter, err := parseE2BFilter(r.in.URL.Query())
	if err != nil {
		return err
	}

	boxes, err := r.list(ctx)
	if err != nil {
		return err
	}

	list := e2bList{}
	for _, box := range boxes {
		if box.Token != "" && filter.matches(box) { // stored: v0.4.0, whose sandboxes only /v1 can use
			list.add(box.Created, box.ID, e.describe(box))
		}
	}

	return list.replyWithPage(r)
}

func (e *e2b) listSnapshots(ctx context.Context, r *request) error {
	all, err := values(ctx, r.snapshots)
	if err != nil {
		return err
	}

	query := r.in.URL.Query()
	source, name := query.Get("sandboxID"), templateName(query.Get("name"))

	list := e2bList{}
	for _, saved := range all {
		if (source == "" || source == saved.Source) && (name == "" || name == saved.Name) {
			list.add(saved.Created, saved.Name, newE2BSnapshot(saved))
		}
	}

	return list.replyWithPage(r)
}

// e2bList has items by positions, which sort by age. A page's token is a position, so deletions shift no page.
type e2bList map[string]any

func (l e2bList) add(created time.Time, id string, item any) {
	l[fmt.Sprintf("%020d-%s", created.UnixNano(), id)] = item
}

func (l e2bList) replyWithPage(r *request) error {
	limit, err := r.number("limit", e2bPageSize)
	if err != nil || limit < 1 || limit > e2bPageSize {
		return invalid("limit", "must be from 1 to %d", e2bPageSize)
	}

	query := r.in.URL.Query()
	direction, isKnown := map[string]int{"asc": 1, "desc": -1, "": -1}[query.Get("order")]
	if !isKnown {
		return invalid("order", "must be asc or desc")
	}

	compare := func(a, b string) int { return direction * strings.Compare(a, b) }
	first, page := query.Get("nextToken"), []any{}
	for _, position := range slices.SortedFunc(maps.Keys(l), compare) {
		if len(page) == int(limit) {
			r.out.Header().Set("X-Next-Token", position)
			break
		}
		if first == "" || compare(position, first) >= 0 {
			page = append(page, l[position])
		}
	}

	return r.reply(page)
}
