package scenarios

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/internal/control/page"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// nothingIsGreen is true if no visible element has a green text or background.
const nothingIsGreen = `[...document.querySelectorAll("body *")].filter((e) => e.checkVisibility())
	.map((e) => getComputedStyle(e)).flatMap((style) => [style.color, style.backgroundColor])
	.map((colour) => colour.match(/[\d.]+/g).map(Number)).every(([r, g, b]) => g < r + 15 || g <= b)`

// showPage opens the page, which then polls five times as often.
func showPage(t *testing.T, b *browsertest.Browser, h http.HandlerFunc) {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)

	b.EmulateScreen(1280, 800, "light")
	b.Call("Page.navigate", nil, "url", server.URL)
	b.AwaitText("header", "cluster / n1")
	b.Evaluate(`const slowly = schedulePoll; schedulePoll = (delay) => slowly(delay / 5)`)
}

// photograph draws the page on a desktop and on a phone, if CLUSTERPARTS_SCREENSHOTS names a directory.
func photograph(b *browsertest.Browser, name string) {
	dir := os.Getenv("CLUSTERPARTS_SCREENSHOTS")
	if dir == "" {
		return
	}

	for _, size := range [][2]int{{320, 3600}, {1280, 1900}} {
		b.EmulateScreen(size[0], size[1], "light")
		b.SaveScreenshot(filepath.Join(dir, fmt.Sprintf("%s-%d.png", name, size[0])))
	}
	b.EmulateScreen(1280, 800, "light")
}

func TestPageInChromiumTellsTheTruth(t *testing.T) {
	b, cfg := browsertest.Start(t), shopConfig()
	cfg.Nodes, cfg.Node.Failover = 1, time.Minute // so that a busy machine costs no lease
	ctx, c := openInRealTime(t, cfg)
	n := c.Node("n1")
	openShop(ctx, t, n)
	must(n.Sets.Put(ctx, "shop/web", shopSet("web", 14, 8080)))(t)

	var unplugged atomic.Bool
	showPage(t, b, func(w http.ResponseWriter, r *http.Request) {
		if unplugged.Load() {
			panic(http.ErrAbortHandler)
		}
		n.Handler().ServeHTTP(w, r)
	})

	t.Log("the first screen says whether the cluster is healthy")
	b.AwaitText("#health", "Needs attention", "1 pod pending")
	b.AwaitText("#summary", "15 of 16 ready", "orders all writes", "place and replace pods")
	photograph(b, "attention")

	t.Log("the filter takes a state as the page spells it")
	must(n.Pods.Put(ctx, "ops/crash", workload.Pod{Image: "fail not ready yet", Ports: httpPort}))(t)
	typeFilter := func(filter, count string) {
		t.Helper()
		b.Evaluate(`$("#filter").select()`)
		b.Call("Input.insertText", nil, "text", filter)
		b.Await(`shown.pods.filter === "` + filter + `" && text("#pod-count") === "` + count + `"`)
	}
	typeFilter("state=Not ready", "1 of 17")
	typeFilter("ready", "15 of 17")
	typeFilter("Crashed", "1 of 17")
	typeFilter("set=web", "14 of 17")

	for _, key := range []string{"ml/train", "ops/crash"} {
		must(n.Pods.Delete(ctx, key))(t)
	}
	b.AwaitText("main", "The cluster is healthy", "14 of 15")
	b.Expect(`!` + nothingIsGreen)

	t.Log("a denial names its policy, also where there are no tooltips")
	b.AwaitText("#reach", "Denied on ingress: isolated (NetworkPolicy shop/db)")
	b.Expect(`$("#reach .allows-none").title.endsWith("denied; ingress: isolated (NetworkPolicy shop/db)")`)

	t.Log("a row of the policies shows all its names, on a phone too")
	b.EmulateScreen(320, 640, "light")
	b.Expect(`const state = structuredClone(shown);
		state.reach.groups[0].names = ["shop/frontend", "shop/checkout", "shop/payments", "shop/recommendations"];
		drawState(state);
		const names = $("#reach .names");
		names.scrollHeight === names.clientHeight && names.tabIndex === 0`)

	t.Log("all endpoints can be read, on a phone too")
	b.Await(`const list = $(".endpoints .address"), addrs = [...list.children, $("#services .code")];
		addrs.length === 15 && list.tabIndex === 0 && list.scrollWidth === list.clientWidth &&
		addrs.every((e) => e.offsetHeight < 25 && e.getBoundingClientRect().right < 320)`)
	b.EmulateScreen(1280, 800, "light")

	t.Log("Back keeps the user's place, and a view without a log says where to get it")
	b.Evaluate(`$("#pods").scrollIntoView(); $("#pods .scroll").scrollTop = 90; window.y = scrollY;
		window.link = document.querySelectorAll("#pods td.name a")[6]; link.focus(); link.click()`)
	b.AwaitText("#parts", "Node.Logs", "kubectl logs -n shop web-")
	b.Expect(`document.activeElement === $("#subject h2") && scrollY === 0`)
	photograph(b, "pod")
	b.Evaluate(`history.back()`)
	b.Await(`!$("#summary").hidden`)
	b.Expect(`$("#filter").value === "set=web" && text("#pod-count") === "14 of 15"`)
	b.Expect(`y > 0 && scrollY === y && $("#pods .scroll").scrollTop === 90`)
	b.Expect(`document.activeElement.href === link.href`)

	t.Log("so does a reload, of the list or of a view that was opened from it")
	y := b.Evaluate(`y`)
	for _, leave := range []string{"", `$("#pods td.name a").click()`} {
		b.Evaluate(leave)
		b.Reload()
		b.Await(`!!shown`)
		b.Evaluate(`if (view) history.back()`)
		b.Await(`!$("#summary").hidden && text("#pod-count") === "14 of 15"`)
		b.Expect(fmt.Sprintf(`$("#filter").value === "set=web" && scrollY === %v`, y))
		b.Expect(`$("#pods .scroll").scrollTop === 90`)
	}

	t.Log("Enter opens the pod that has the focus, wherever its row has gone")
	must(n.Pods.Put(ctx, "default/mmm", workload.Pod{}))(t)
	typeFilter("default/", "1 of 16")
	b.Evaluate(`$("#pods [href='#pod/default/mmm']").focus()`)
	must(n.Pods.Put(ctx, "default/bbb", workload.Pod{}))(t)
	b.Await(`/bbb . Ready.*mmm . Ready/.test(text("#pod-list"))`)
	b.Call("Input.dispatchKeyEvent", nil, "type", "keyDown", "key", "Enter", "windowsVirtualKeyCode", 13, "text", "\r")
	b.Await(`!$("#subject").hidden`)
	b.Expect(`text("#subject h2") === "default/mmm"`)
	b.Click("#subject a")
	b.AwaitText("main", "The cluster is healthy")

	t.Log("in no list does a row become another, or lose the focus as it moves")
	b.Expect(`const state = structuredClone(shown), { pods, sets, services, events, nodes } = state;
		services.items.push({ ...services.items[0], key: "shop/other" });
		nodes.items.push({ ...nodes.items[0], name: "n2" });
		[["#pods tbody tr", pods], ["#sets tbody tr", sets], ["#services tbody tr", services], ["#events li", events],
			["#nodes article", nodes]].every(([selector, list]) => {
			drawState(state);
			const last = [...document.querySelectorAll(selector)].at(-1), target = last.querySelector("a, [tabindex]");
			target?.focus();
			list.items.reverse();
			drawState(state);
			return $(selector) === last && (!target || document.activeElement === target);
		})`)
	b.ExpectQuietConsole()

	t.Log("without a connection nothing is green, and no view is empty")
	unplugged.Store(true)
	b.AwaitText("body", "Disconnected", "Health unknown", "Last known: 17 of 17 ready")
	b.Expect(nothingIsGreen)
	b.Expect(`!text("header").includes("Ready")`)
	photograph(b, "disconnected")
	b.Click("#sets [href='#set/shop/db']")
	b.AwaitText("main", "shop/db", "cannot be loaded without a connection")
	b.Evaluate(`history.back()`)
	b.AwaitText("main", "Health unknown", "shop/web", "default/mmm")
	unplugged.Store(false)
	b.AwaitText("body", "Live", "The cluster is healthy")
}

// loseQuorum returns the state.json of the one server of three that is left.
func loseQuorum(t *testing.T) (body []byte) {
	simulate(t, shopConfig(), func(s *simulation) {
		t, n := s.t, s.Node("n1")
		openShop(s.ctx, t, n)
		check(t, s.Node("n2").Close())
		check(t, s.Node("n3").Close())
		time.Sleep(10 * failover)
		body = askHandler(n.Handler(), "GET", "/state.json").Body.Bytes()
	})
	return body
}

func TestStateCallsNoNodeUpWithoutAQuorum(t *testing.T) {
	var state struct {
		servedState
		NoQuorum string
	}
	check(t, json.Unmarshal(loseQuorum(t), &state))

	expectServed(t, "nodes", state.Nodes.States, "map[Unknown:1 Unreachable:2]")
	expectServed(t, "leaders", []string{state.Leader, state.Store.Leader}, "[ ]")
	expectServed(t, "reason", state.NoQuorum, "n1 has no quorum: it needs 2 of the 3 voters, and cannot reach n2, n3.")
}

// The cluster fails in virtual time, and the browser gets a recording.
func TestPageInChromiumWithoutAQuorum(t *testing.T) {
	b, recorded := browsertest.Start(t), loseQuorum(t)
	showPage(t, b, func(w http.ResponseWriter, r *http.Request) {
		switch name := strings.TrimPrefix(r.URL.Path, "/"); name {
		case "":
			page.ServeIndex(w, r, nil)
		case "state.json":
			_, _ = w.Write(recorded)
		default:
			page.ServeFile(w, r, name)
		}
	})

	b.AwaitText("header", "n1 has no quorum", "cannot reach n2, n3")
	b.AwaitText("#health", "No quorum")
	b.AwaitText("#summary", "Nodes – unknown 2 unreachable")
	b.AwaitText("[data-node=n2] .badge", "Unreachable")
	b.Expect(nothingIsGreen)
	photograph(b, "quorum")

	b.EmulateScreen(320, 640, "dark")
	b.Expect(nothingIsGreen)
	b.Await(`$("#pods").scrollIntoView(); $("#filter").getBoundingClientRect().top > $("header").offsetHeight`)
	b.ExpectQuietConsole()
}

// The table has one column for db and cache, since nothing reaches either. The gateway is a pod without a row.
func TestReachNamesEachPolicyThatDenies(t *testing.T) {
	cfg := shopConfig()
	cfg.Nodes, cfg.Node.Addons = 1, []cluster.Addon{ingress.Addon(ingress.Config{})}
	simulate(t, cfg, func(s *simulation) {
		t, n := s.t, s.Node("n1")
		for _, app := range []string{"cache", "db", "web"} {
			s.rollOut(n, "shop/"+app, shopSet(app, 2, 8080))
			policy := netpolicy.NetworkPolicy{PodSelector: must(clusterparts.ParseSelector("app=" + app))(t)}
			if app == "web" {
				policy = shopPolicy(t, app, 8080)
			}
			must(n.Policies.Put(s.ctx, "shop/"+app, policy))(t)
		}

		var state struct {
			Reach struct {
				Denials []string
				Groups  []struct{ Names []string }
				Cells   [][]struct{ DeniedBy []int }
			}
		}
		time.Sleep(time.Second)
		check(t, json.Unmarshal(askHandler(n.Handler(), "GET", "/state.json").Body.Bytes(), &state))

		expectServed(t, "groups", state.Reach.Groups,
			"[{[ingress-nginx/gateway@n1]} {[shop/cache shop/db]} {[shop/web]} {[other addresses]}]")
		expectServed(t, "denials", state.Reach.Denials, "[ingress: isolated (NetworkPolicy shop/cache) "+
			"ingress: isolated (NetworkPolicy shop/db) ingress: isolated (NetworkPolicy shop/web)]")
		for _, row := range state.Reach.Cells {
			expectServed(t, "a row", row, "[{[]} {[0 1]} {[2]} {[]}]")
		}
	})
}
