package gateway

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Warning is something in a valid [Spec] that its author probably did not mean. A warning is not an error, since routes
// of different authors may tie, and removing a consumer must not make a reload fail.
type Warning struct {
	Route  string
	Winner string // the route that takes requests which Route would have checked; empty for other warnings
	Text   string // what is wrong, without the name of Route
}

// String returns the warning in one line.
func (w Warning) String() string { return "route " + w.Route + ": " + w.Text }

// Warnings returns, sorted by route, each name in Auth.Consumers that no request can have, and each match of a guarded
// route whose requests go to a route with the same host, path and conditions but with other checks. That route is open
// only with Route.MayBeHidden. [Gateway.SetRoutes] logs the warnings that are new, except about a route that
// MayBeHidden.
func (rs *Routes) Warnings() (all []Warning) {
	for _, w := range rs.warnings {
		all = append(all, w.Warning)
	}
	return all
}

// hostWarning tells Replace when a warning is out of date.
type hostWarning struct {
	Warning
	host       string // the pattern under which Winner wins
	isExpected bool   // by Route.MayBeHidden, so the caller reports it
}

func (c *compiler) sortedWarnings() []hostWarning {
	slices.SortFunc(c.routes.warnings, compareWarnings)
	return slices.Compact(c.routes.warnings)
}

func compareWarnings(a, b hostWarning) int {
	return cmp.Or(cmp.Compare(a.Route, b.Route), cmp.Compare(a.Text, b.Text))
}

func (g *Gateway) logNewWarnings(old, next *Routes) {
	for _, w := range next.warnings {
		if _, isKnown := slices.BinarySearchFunc(old.warnings, w, compareWarnings); !isKnown && !w.isExpected {
			g.log.Warn("doubtful route", "route", w.Route, "reason", w.Text)
		}
	}
}

// warnOfUnknownConsumers leaves out routes with JWT, whose subjects need no Consumer.
func (c *compiler) warnOfUnknownConsumers(r *route) {
	if r.auth == nil || r.auth.jwt != nil {
		return
	}
	for _, name := range r.auth.Consumers {
		if c.routes.consumers.byName[name] == nil {
			text := fmt.Sprintf("Auth.Consumers names %q, and there is no such consumer", name)
			c.routes.warnings = append(c.routes.warnings, hostWarning{Warning: Warning{Route: r.name, Text: text}})
		}
	}
}

// hiddenGuard is a match of a guarded route whose requests an open route takes.
type hiddenGuard struct {
	route, winner int32
	text          string
}

// refuseHiddenGuards follows the building of the tables, which finds them in any order and once for each table.
func (c *compiler) refuseHiddenGuards(fieldOf func(hiddenGuard) string) {
	slices.SortFunc(c.hiddenGuards, func(a, b hiddenGuard) int {
		return cmp.Or(cmp.Compare(a.route, b.route), cmp.Compare(a.text, b.text))
	})
	for _, h := range slices.Compact(c.hiddenGuards) {
		c.Add(fieldOf(h), h.text+"; remove that match from one of the two, or guard both")
	}
}

// findHiddenGuards looks at the matchers with one host and path, from the first.
func (c *compiler) findHiddenGuards(host string, first *matcher) {
	rs, hasGuard := c.routes, false
	for m := first.next; m != nil && !hasGuard; m = m.next {
		hasGuard = m.isGuarded()
	}

	if !hasGuard {
		return
	}

	type demand struct {
		kind       pathKind
		conditions string
	}

	winners := map[demand]*matcher{}
	for m := first; m != nil; m = m.next {
		own := demand{m.kind, m.conditions.describe()}

		// "/a/" goes before "/a", and an earlier Pattern before the same one, whatever else that asks.
		winner := cmp.Or(winners[own], winners[demand{kind: m.kind}])
		if winner == nil && m.kind == regexpPath {
			winner = winners[demand{m.kind, (&conditions{pattern: m.conditions.pattern}).describe()}]
		}

		if winner == nil {
			winners[own] = m
			continue
		}

		if winner.index == m.index || winner.hasGuardsOf(m.policy) {
			continue
		}

		w := Warning{Route: m.name, Winner: winner.name}
		w.Text = fmt.Sprintf("its guard is never asked for %s%s%s: route %s takes those requests",
			host, cmp.Or(m.path, "/"), own.conditions, winner.name)
		if winner.isOpen() && !m.mayBeHidden {
			c.hiddenGuards = append(c.hiddenGuards, hiddenGuard{m.index, winner.index, w.String()})
		} else {
			rs.warnings = append(rs.warnings, hostWarning{w, host, m.mayBeHidden})
		}
	}
}

// describe is equal for conditions that differ only in their order, and empty for nil.
func (c *conditions) describe() string {
	if c == nil {
		return ""
	}

	var all []string
	if c.path != nil {
		all = append(all, "path "+c.path.String())
	}
	if c.pattern != nil {
		all = append(all, "pattern "+c.pattern.String())
	}
	if c.start != "" {
		all = append(all, "start "+c.start)
	}

	if c.method != "" {
		all = append(all, "method "+c.method)
	}

	for _, v := range c.values {
		text := string(v.source) + " " + v.name
		switch {
		case v.pattern != nil:
			text += " " + v.pattern.String()
		case v.value != "":
			text += " " + strconv.Quote(v.value)
		case len(v.parameters) > 0:
			text += fmt.Sprint(" ", v.parameters)
		}

		all = append(all, text)
	}

	slices.Sort(all)
	return " with " + strings.Join(all, ", ")
}
