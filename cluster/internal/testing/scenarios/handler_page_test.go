package scenarios

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// openInRealTime is for a browser, which cannot join a bubble.
func openInRealTime(t *testing.T, cfg cluster.LocalConfig) (context.Context, *cluster.LocalCluster) {
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	t.Cleanup(cancel)
	c := must(cluster.Local(ctx, cfg))(t)
	t.Cleanup(func() { c.Close() })
	return ctx, c
}

func TestPageInChromium(t *testing.T) {
	scale.Nightly(t)

	const hostile = `<img/src=x/onerror="window.hacked=1">&amp;</td><script>window.hacked=1</script>`
	b, cfg := browsertest.Start(t), shopConfig()
	rooms := workload.Owner[string]{Prefix: "/rooms/", Set: func(image string) (workload.Set, error) {
		return workload.Set{Kind: workload.Job, Pod: workload.Pod{Image: image}}, nil
	}}

	cfg.Nodes, cfg.Node.Controllers, cfg.Configure = 4, []workload.Controller{rooms}, func(c *cluster.Config) {
		if c.Name == "n4" {
			c.Run, c.Tune = nil, func(p *cluster.Parts) { p.Store = nil }
		}
	}

	ctx, c := openInRealTime(t, cfg)
	n := c.Node("n1")
	openShop(ctx, t, n)

	var unplugged atomic.Bool
	mux := http.NewServeMux()
	mux.Handle("/", c.Node("n4").Handler())

	for _, pattern := range []string{"/admin/n1", "/admin/n1/"} {
		mux.Handle(pattern, http.StripPrefix("/admin/n1", n.Handler()))
	}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if unplugged.Load() {
			panic(http.ErrAbortHandler)
		}
		mux.ServeHTTP(w, r)
	}))
	defer server.Close()

	t.Log("all sections show the cluster, under a prefix")
	b.EmulateScreen(1280, 800, "light")
	b.Call("Page.navigate", nil, "url", server.URL+"/admin/n1")
	b.AwaitText("header", "cluster / n1", "Ready", "Live")
	b.AwaitText("#summary", "3 of 3 up", "4 of 5 ready", "1 pending", "2 of 2 complete", "1 of 1 served",
		"Controllers n", "Store n")
	b.AwaitText("#health", "Needs attention", "1 pod pending")
	b.AwaitText("#nodes", "n1 this node", "n2", "n3", "store leader", "store voter", "gossip alive", "cpu", "/ 4",
		"/ 8 GiB")
	b.Await(`document.querySelectorAll(".node .tile.Ready").length === 4`)
	b.AwaitText("#sets", "shop/web Deployment 3/3 ready ✓ Complete", "shop/db StatefulSet")
	b.AwaitText("#pods", "ml/train", "Pending", "CPUs; the largest node has 4.", "shop/db-0 ● Ready", "127.")
	b.AwaitText("#services", "shop/web ClusterIP 127.96.", "8080/TCP", "3/3 ready")
	b.AwaitText("#reach", "1 policy", "Checked in user space", "shop/web 3 pods 5432 ✓ all", "other addresses ✕")
	b.AwaitText("#events", "Ready pod shop/db-0")
	b.AwaitText("#store", "3 voters", "Leader n", "Revision", "KiB", "n3")
	b.Evaluate(`window.neverReloaded = true`)

	t.Log("trouble comes first with its reason, and what has succeeded is not counted as unready")
	must(n.Sets.Put(ctx, "z/done", workload.Set{Kind: workload.Job, Pod: workload.Pod{Image: "finish"}}))(t)
	must(n.Sets.Put(ctx, "z/huge", workload.Set{
		Kind: workload.Job,
		Pod:  workload.Pod{Requests: map[string]int64{"memory": 1 << 40}},
	}))(t)
	b.AwaitText("#sets tbody tr", "z/huge Job 0/1 done · 1 pending", "memory", "In trouble")
	b.AwaitText("#summary", "4 of 6 ready", "1 succeeded", "Workloads", "1 in trouble")
	for _, section := range []string{"#sets", "#pods", "#events"} {
		b.AwaitText(section, "Needs 1024 GiB of memory; the largest node has 8 GiB.")
	}

	for _, key := range []string{"z/done", "z/huge"} {
		must(n.Sets.Delete(ctx, key))(t)
	}

	t.Log("hostile names and messages are text")
	must(rooms.Table(n.Store).Put(ctx, hostile+"/games/lobby", "fail "+hostile))(t)
	check(t, n.Members.Set(func(a *membership.Attributes) { a.Conditions = map[string]string{"Odd": hostile} }))
	b.AwaitText("#sets td.name:has([href*=rooms])", "/rooms/"+hostile)
	for _, section := range []string{"#nodes", "#pods", "#events"} {
		b.AwaitText(section, hostile)
	}
	b.Expect(`!window.hacked && !$("main img, main script")`)
	check(t, n.Members.Set(func(a *membership.Attributes) { a.Conditions = nil }))

	t.Log("a set, its pod and a node have views, without logs or actions")
	b.Click("#sets [href*=rooms]")
	b.AwaitText("#subject", "Job", "/rooms/"+hostile)
	b.Click("#pods [href^='#pod/']")
	b.AwaitText("#parts", "Containers", hostile)
	b.Expect(`!window.hacked && !$("main img, main script, #logs, #actions")`)
	b.Evaluate(`location.hash = "node/n2"`)
	b.AwaitText("main", "Node n2", "/ 8 GiB", "shop/web")
	b.Click("#subject a")
	b.Await(`!$("#summary").hidden && $("#subject").hidden`)

	t.Log("a rollout appears, while the filter keeps its focus and the page its place")
	b.Evaluate(`scrollTo(0, 200); $("#filter").focus(); window.place = $("#events ol"); place.style.height = "60px"; place.scrollTop = 40`)
	b.Call("Input.insertText", nil, "text", "shop/web")
	b.Await(`text("#pod-count").startsWith("3 of") && !text("#pod-list").includes("db-0")`)
	web := shopSet("web", 3, 8080)
	web.Pod.Image = "hang"
	must(n.Sets.Put(ctx, "shop/web", web))(t)
	b.AwaitText("#sets", "revision 2 3/3 ready · 1 updated")
	web.Pod.Image = "v3"
	must(n.Sets.Put(ctx, "shop/web", web))(t)
	b.AwaitText("#sets", "revision 3 3/3 ready ✓ Complete")
	b.Expect(`document.activeElement === $("#filter") && $("#filter").value === "shop/web"`)
	b.Expect(`scrollY > 0 && place.isConnected && place.scrollTop > 0`)
	b.Evaluate(`$("[data-filter='state=Pending']").click()`)
	b.Await(`text("#pod-list").includes("ml/train") && !text("#pod-list").includes("shop/")`)

	t.Log("a cut node appears")
	c.Partition("n3")
	b.Await(`/Down|Lost/.test(text("[data-node=n3] .badge")) && text("#summary").includes("2 of 3 up")`)

	t.Log("it fits a phone, and has dark colours")
	b.Evaluate(`window.light = getComputedStyle(document.body).backgroundColor`)
	b.EmulateScreen(360, 740, "dark")
	b.Await(`document.documentElement.scrollWidth === 360 && getComputedStyle(document.body).backgroundColor !== light`)
	b.ExpectQuietConsole()

	t.Log("it says when it has lost its node, and recovers")
	unplugged.Store(true)
	b.AwaitText("body", "Disconnected", "No answer from n1", "shop/web")
	unplugged.Store(false)
	b.Await(`text("header").includes("Live") && !text("header").includes("No answer")`)
	b.Problems = slices.DeleteFunc(b.Problems, func(p string) bool { return strings.Contains(p, "net::ERR_") })
	check(t, n.Close())
	b.AwaitText("header", "Not ready", "it has stopped", "may be out of date")
	b.Expect(`neverReloaded`)

	t.Log("a node without a store, at the root")
	b.Call("Page.navigate", nil, "url", server.URL)
	b.AwaitText("body", "cluster / n4", "n2 ● alive", "Store This node has no store.")
	b.ExpectQuietConsole()
}

// TestPageScreenshots draws a lively cluster into the directory that CLUSTERPARTS_SCREENSHOTS names.
// docs/cluster/dashboard.png is its light.png.
func TestPageScreenshots(t *testing.T) {
	dir := os.Getenv("CLUSTERPARTS_SCREENSHOTS")
	if dir == "" {
		t.Skip("CLUSTERPARTS_SCREENSHOTS is not set")
	}

	b, cfg := browsertest.Start(t), shopConfig()
	cfg.Nodes, cfg.Node.Cluster, cfg.Node.Failover = 5, "production", 20*time.Second
	cfg.Configure = func(c *cluster.Config) {
		c.Labels = clusterparts.Labels{clusterparts.LabelZone: "zone-" + string('a'+(c.Name[1]-'1')%3)}
	}

	ctx, c := openInRealTime(t, cfg)
	n := c.Node("n1")
	openShop(ctx, t, n)

	web, db := shopSet("web", 16, 8080), shopSet("db", 3, 5432)
	db.Kind = workload.StatefulSet
	for app, set := range map[string]workload.Set{
		"web":   web,
		"db":    db,
		"api":   shopSet("api", 12, 9000),
		"cache": shopSet("cache", 5, 6379),
	} {
		must(n.Sets.Put(ctx, "shop/"+app, set))(t)
		must(n.Services.Put(ctx, "shop/"+app, shopService(app, set.Pod.Ports[0].Port)))(t)
		from := map[string][]string{"api": {"web"}, "db": {"api", "db"}, "cache": {"api", "web"}}[app]
		must(n.Policies.Put(ctx, "shop/"+app, shopPolicy(t, app, set.Pod.Ports[0].Port, from...)))(t)
		must(n.Sets.Wait(ctx, "shop/"+app))(t)
	}

	backup := workload.Set{Kind: workload.Job, Completions: 4, Parallelism: 4, Pod: workload.Pod{Image: "finish"}}
	must(n.Sets.Put(ctx, "ops/backup", backup))(t)
	must(n.Sets.Wait(ctx, "ops/backup"))(t)
	check(t, n.Cordon(ctx, "n4"))
	web.Pod.Image, web.MinReady = "v2", time.Hour
	must(n.Sets.Put(ctx, "shop/web", web))(t)

	server := httptest.NewServer(n.Handler())
	defer server.Close()

	b.Call("Page.navigate", nil, "url", server.URL)
	b.Call("Emulation.setScrollbarsHidden", nil, "hidden", true)
	b.AwaitText("#sets", "8 updated")
	c.Partition("n5")
	b.AwaitText("[data-node=n5]", "Down")
	b.Await(`!!$("[data-node=n5] .tile.NotReady")`)

	for _, shot := range []struct {
		name, scheme  string
		width, height int
	}{{"light", "light", 1440, 1038}, {"dark", "dark", 1440, 1900}, {"phone", "light", 390, 4200}} {
		b.EmulateScreen(shot.width, shot.height, shot.scheme)
		b.SaveScreenshot(filepath.Join(dir, shot.name+".png"))
	}

	b.ExpectQuietConsole()
}
