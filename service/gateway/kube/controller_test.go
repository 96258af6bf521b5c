package kube

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func withGeneration(document, generation string) string {
	return strings.Replace(document, "metadata: {", "metadata: {generation: "+generation+", ", 1)
}

func TestLastGoodValueStays(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a", "b")
	good := withGeneration(routeDocument("HTTPRoute r", backendRules("a")), "1")
	b.apply(plainGateway + good)

	bad := decodeAll(withGeneration(routeDocument("HTTPRoute r", "hostnames: [B], "+backendRules("b")), "2"))[0]
	if _, ok := errors.AsType[*clusterparts.FieldError](b.SetObject(bad)); !ok {
		t.Error("the invalid value was not refused")
	}

	b.apply(routeDocument("HTTPRoute next", "hostnames: [next], "+backendRules("b")))
	b.expectAnswers("http://x/ => a", "http://next/ => b")
	b.expectFacts("r>gw Accepted=True Accepted", "warning HTTPRoute default/r spec.hostnames[0]")

	status, _ := b.Status(bad.Key())
	if c := status.Parents[0].Conditions.Find("PartiallyInvalid"); !strings.HasPrefix(c.Message, "Fall Back") ||
		c.ObservedGeneration != 1 {
		t.Errorf("got %+v", c)
	}
	if stats := b.Stats(); stats.Invalid != 1 || stats.Refused != 1 || stats.Objects != 3 {
		t.Errorf("got %+v", stats)
	}

	b.apply(good)
	b.expectFacts("!warning", "!r>gw PartiallyInvalid")
	b.SetObject(bad)
	b.DeleteObject(bad.Key())
	b.apply("")
	b.expectAnswers("http://x/ => 404")
	b.expectFacts("!warning", "!r>")
}

func TestRemovedGrantStopsTraffic(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startService("other/a", 1, nil)
	b.apply(plainGateway + routeDocument("HTTPRoute r", backendRules("a, namespace: other")) +
		grantDocument("other", "HTTPRoute", "default", "kind: Service"))
	b.expectAnswers("http://x/ => a")
	b.DeleteObject(Key("ReferenceGrant", "other", "grant"))
	b.apply("")
	b.expectAnswers("http://x/ => 500")
}

func TestOnlyChangesOfMeaningRebuildRoutes(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startService("default/a", 0, nil)
	b.apply(plainGateway + routeDocument("HTTPRoute r", backendRules("a")))
	b.expectAnswers("http://x/ => 503")
	routes := b.gateway.Routes()
	service := b.startService("default/a", 1, nil)
	b.expectAnswers("http://x/ => a")
	b.apply(strings.Replace(plainGateway, "spec:", "status: {conditions: []}, spec:", 1))
	if b.gateway.Routes() != routes {
		t.Error("endpoints or a status made new routes")
	}

	service.Ports = []clusterparts.ServicePort{{Name: "http", Port: 81}}
	b.SetService(service)
	b.apply("")
	b.expectFacts("r>gw ResolvedRefs=False BackendNotFound")
	b.startServices("a")
	b.apply("")
	b.DeleteService("default/a")
	b.apply("")
	b.expectAnswers("http://x/ => 500")
}

func TestTakenPortStopsOnlyItsListener(t *testing.T) {
	b := newTestbed(t, Options{})
	b.startServices("a")
	squatter := must(b.net.Host("gateway").Listen(t.Context(), "tcp", ":81"))
	b.apply(gatewayDocument("gw", "listeners: ["+httpListener+", {name: taken, port: 81, protocol: HTTP}]") +
		routeDocument("HTTPRoute r", backendRules("a")) +
		gatewayDocument("far", "addresses: [{value: 192.0.2.1}], listeners: [{name: http, port: 82, protocol: HTTP}]"))
	b.expectAnswers("http://x/ => a")
	b.expectFacts("gw.taken Accepted=False PortUnavailable", "gw Accepted=True ListenersNotValid",
		"far Programmed=False AddressNotUsable", "far addresses=[]")
	squatter.Close()
	b.apply("")
	b.expectAnswers("http://x:81/ => a")
	b.expectFacts("gw.taken Programmed=True Programmed")
}

func TestGatewayMovesFromAllAddressesToOne(t *testing.T) {
	b := newTestbed(t, Options{})
	b.apply(plainGateway)
	b.apply(gatewayDocument("gw",
		"addresses: [{value: "+b.net.Host("gateway").Addr().String()+"}], listeners: ["+httpListener+"]"))
	b.expectFacts("gw Programmed=True Programmed")
	b.expectAnswers("http://x/ => 404")
}

func TestStatusComesOnlyAfterServing(t *testing.T) {
	var b *testbed
	spoil := true
	b = newTestbed(t, Options{ExtendSpec: func(spec *gateway.Spec) error {
		if spoil { // it compiles, but this gateway has no trusted proxies
			spec.Listeners = append(spec.Listeners, gateway.Listener{Addr: ":1", ProxyProtocol: true})
		}
		return nil
	}})

	b.SetObject(decodeAll(plainGateway)[0])
	if err := b.Sync(0); err == nil {
		t.Error("the gateway took the routes")
	}
	if status, has := b.Status("Gateway/default/gw"); has {
		t.Errorf("nothing is served, but the status is %+v", status)
	}

	spoil = false
	b.apply("")
	b.expectFacts("gw Programmed=True Programmed")
}

func TestHooksSpoilOnlyTheirRoute(t *testing.T) {
	b := newTestbed(t, Options{ExtendRoute: func(source Object, rule string, route *gateway.Route) error {
		route.ResponseHeaders = &gateway.HeaderChanges{Set: map[string]string{source.Annotation("header"): rule}}
		if source.Name() == "refused" {
			return errors.New("no")
		}
		return nil
	}})

	b.startServices("a")
	route := func(name, header string) string {
		return strings.Replace(routeDocument("HTTPRoute "+name,
			"hostnames: ["+name+"], rules: [{name: main, backendRefs: [{name: a, port: 80}]}]"),
			"metadata: {", "metadata: {annotations: {header: "+header+"}, ", 1)
	}

	b.apply(plainGateway + route("good", "Rule") + route("refused", "Rule") + route("spoiled", "no header"))
	b.expectAnswers("http://refused/ => 500", "http://spoiled/ => 500")

	answer, response := b.send("http://good/")
	if answer != "a" || response.Header.Get("Rule") != "main" || len(b.Warnings()) != 2 {
		t.Errorf("got %s with %v, and the warnings %v", answer, response.Header, b.Warnings())
	}
}

func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestbed(t, Options{})
		var objects watch.Set[Object]
		var services watch.Set[clusterparts.Service]

		put := func(text string) {
			for _, o := range decodeAll(text) {
				objects.Put(o.Key(), o, 0)
			}
			time.Sleep(time.Second)
		}

		ended := make(chan error, 1)
		go func() { ended <- b.Follow(t.Context(), objects.Watch, services.Watch) }()

		events := make(chan clusterparts.Event[Status], 100)
		go func() {
			for event := range b.Watch(t.Context()) {
				events <- event
			}
		}()

		expectEvents := func(want string) (last clusterparts.Event[Status]) {
			t.Helper()
			got := ""
			for len(events) > 0 {
				last = <-events
				got += last.Op.String() + " " + last.Key + ";"
			}

			if got != want {
				t.Errorf("events %q, want %q", got, want)
			}

			return last
		}

		squatter := must(b.net.Host("gateway").Listen(t.Context(), "tcp", ":80"))
		objects.Sync(0)
		put(plainGateway)
		time.Sleep(time.Minute)
		expectEvents("") // the services are not synced

		services.Sync(0)
		time.Sleep(time.Minute)
		expectEvents("Put Gateway/default/gw;Synced ;")
		squatter.Close()
		time.Sleep(retryInterval + time.Second)
		before := expectEvents("Put Gateway/default/gw;").Value.Conditions.Find("Programmed")

		put(withGeneration(plainGateway, "2"))
		after := expectEvents("Put Gateway/default/gw;").Value.Conditions.Find("Programmed")
		if after.Status != "True" || after.ObservedGeneration != 2 ||
			!after.LastTransitionTime.Equal(before.LastTransitionTime) {
			t.Errorf("%+v became %+v", before, after)
		}

		put(document("HTTPRoute lost", ""))
		expectEvents("Put HTTPRoute/default/lost;")
		objects.Delete("HTTPRoute/default/lost", 7)
		objects.Sync(7)
		time.Sleep(time.Second)
		if last := expectEvents("Delete HTTPRoute/default/lost;Progress ;"); last.Revision != 7 {
			t.Errorf("progress to %d", last.Revision)
		}

		b.Close()
		if err := <-ended; !errors.Is(err, clusterparts.ErrClosed) || !errors.Is(b.Sync(8), clusterparts.ErrClosed) {
			t.Errorf("Follow returned %v", err)
		}
	})
}

func TestTakenPortDoesNotMakeEachRevisionARebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestbed(t, Options{})
		must(b.net.Host("gateway").Listen(t.Context(), "tcp", ":80"))
		var objects watch.Set[Object]
		var services watch.Set[clusterparts.Service]
		objects.Put("gw", decodeAll(plainGateway)[0], 0)
		objects.Sync(0)
		go b.Follow(t.Context(), objects.Watch, services.Watch)

		for rev := range uint64(20) {
			services.Put("default/a", newService("default/a"), rev+1)
			services.Sync(rev + 1)
			time.Sleep(retryInterval / 40)
		}

		if reloads := b.Stats().Reloads; reloads != 1 {
			t.Errorf("%d reloads", reloads)
		}
	})
}

func TestFollowEnds(t *testing.T) {
	failure := errors.New("broken")
	for _, want := range []error{nil, failure, clusterparts.ErrClosed} {
		b := newTestbed(t, Options{})
		ctx, cancel := context.WithCancel(t.Context())
		var objects watch.Set[Object]
		map[error]func(){nil: cancel, failure: func() { objects.Close(failure) },
			clusterparts.ErrClosed: func() { b.gateway.Close() }}[want]()
		if err := b.Follow(ctx, objects.Watch, clusterparts.Of(clusterparts.Service.Key)); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		cancel()
	}
}
