package gateway_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestOpenRouteCannotHideAGuard(t *testing.T) {
	basic := &gateway.Auth{Basic: true}
	a, b := gateway.ValueMatch{Name: "A", Value: "1"}, gateway.ValueMatch{Name: "B"}
	for _, c := range []struct {
		open, guarded gateway.Match
		want          string
	}{
		{gateway.Match{Prefix: "/admin"}, gateway.Match{Prefix: "/admin"}, "/admin"},
		{gateway.Match{}, gateway.Match{Prefix: "/"}, "/"},
		{gateway.Match{Prefix: "/admin/"}, gateway.Match{Prefix: "/admin", Method: "POST"}, "/admin with method POST"},
		{gateway.Match{Headers: []gateway.ValueMatch{a, b}}, gateway.Match{Headers: []gateway.ValueMatch{b, a}}, `/ with header A "1", header B`},
		{gateway.Match{Regexp: "/a.*"}, gateway.Match{Regexp: "/a.*"}, "/ with path ^(?:/a.*)$"},
		{gateway.Match{Regexp: "/a.*"}, gateway.Match{Regexp: "/b.*"}, ""},
		{gateway.Match{Pattern: "^/a"}, gateway.Match{Pattern: "^/a", Method: "PUT"}, "/ with method PUT, pattern ^/a"},
		{gateway.Match{Path: "/admin"}, gateway.Match{Prefix: "/admin"}, ""},
		{gateway.Match{Prefix: "/admin"}, gateway.Match{Prefix: "/admin", Method: "POST"}, ""},
		{gateway.Match{Prefix: "/admin", Method: "GET"}, gateway.Match{Prefix: "/admin"}, ""},
	} {
		var got []string
		spec := gateway.Spec{
			Routes: []gateway.Route{
				saying("open", c.open),
				guardedBy(basic, "guarded", c.guarded),
				saying("last", c.guarded),
			},
		}
		_, err := gateway.NewRoutes(spec)
		_, addErr := must(gateway.NewRoutes(gateway.Spec{Routes: spec.Routes[:1]})).Replace(nil, spec.Routes[1:])
		expect(t, "rejected by NewRoutes and Replace", fmt.Sprint(err != nil, addErr != nil),
			fmt.Sprint(c.want != "", c.want != ""))
		if c.want != "" {
			expectSubstring(t, "error", fmt.Sprint(err),
				"Routes[1]: route guarded: its guard is never asked for "+c.want)
			expectSubstring(t, "error", fmt.Sprint(addErr), "added[0]: route guarded")
		}

		spec.Routes[1].MayBeHidden = true
		for _, w := range must(gateway.NewRoutes(spec)).Warnings() {
			got = append(got, w.Winner+" "+w.String())
		}

		if c.want != "" {
			c.want = "open route guarded: its guard is never asked for " + c.want + ": route open takes those requests"
		}

		expect(t, "warnings", strings.Join(got, "\n"), c.want)
	}
}

func TestRemovingARouteCannotHideAGuard(t *testing.T) {
	routes := must(gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{
		guardedBy(&gateway.Auth{APIKeyHeader: "Key"}, "first"), saying("open"), guardedBy(&gateway.Auth{Basic: true}, "last"),
	}}))
	expect(t, "warnings", len(routes.Warnings()), 1)

	_, err := routes.Replace([]string{"first"}, nil)
	expectSubstring(t, "error", fmt.Sprint(err), "removed: route last")
}

func TestConsumerThatIsNobodysIsLoggedOnce(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		names := []string{"ann", "bob"}
		spec := gateway.Spec{Consumers: withKeys("ann"), Routes: []gateway.Route{
			guardedBy(&gateway.Auth{APIKeyHeader: "Key", Consumers: names}, "keys"),
			guardedBy(&gateway.Auth{JWT: newTokenKey("k").staticJWT(), Consumers: names},
				"tokens", under("/tokens")...),
		}}

		l.open(gateway.Config{Logger: log.newLogger()}, spec)
		l.setSpec(spec)
		expect(l, "lines", len(log.recordsOf("doubtful route")), 1)
		expect(l, "warning", l.gateway.Routes().Warnings()[0].String(),
			`route keys: Auth.Consumers names "bob", and there is no such consumer`)
	})
}
