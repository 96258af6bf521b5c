package loop_test

import (
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// TestRandomChanges has apps with every kind of constraint compete for a few nodes. A round is a few changes, after
// which the cluster becomes quiet. promiseOracle says what must hold.
func TestRandomChanges(t *testing.T) { playSeeds(t, 2500, func(*generator) {}) }

// TestRandomChangesWithFlakyStore holds the loop to the same promises while calls fail and budgets lag.
func TestRandomChangesWithFlakyStore(t *testing.T) {
	playSeeds(t, 500, func(g *generator) { g.isFlaky = true })
}

// TestRandomChangesWithPreferences adds soft constraints and successors, which would change the pinned seeds above.
func TestRandomChangesWithPreferences(t *testing.T) {
	playSeeds(t, 500, func(g *generator) { g.has["preferences"], g.has["replaces"] = true, true })
}

// TestRandomChangesWithUnknownOutcomes loses requests and responses, and holds back the watches of pods and budgets.
func TestRandomChangesWithUnknownOutcomes(t *testing.T) {
	playSeeds(t, 500, func(g *generator) {
		g.isUnsure, g.awaitsPods = true, g.rng.Intn(2) == 0
		g.has["late watches"], g.has["preferences"], g.has["replaces"] = true, true, true
	})
}

// TestRandomChangesBehindLateWatches also reuses the names of pods, drains nodes, and holds back the watches of
// storage. A watch that starts has all that is stored.
func TestRandomChangesBehindLateWatches(t *testing.T) {
	playSeeds(t, 1500, func(g *generator) {
		g.isUnsure, g.hasCurrentSnapshots, g.awaitsPods = true, true, g.rng.Intn(4) == 0
		g.has["late watches"], g.has["selectors"] = true, false // the model knows only one kind of toleration
		switch g.rng.Intn(4) {
		case 0:
			g.has["reuse"] = true
		case 1:
			g.has["time-outs"] = true
		case 2:
			g.has["late storage"], g.has["volumes"] = true, true
		default:
			g.has["drains"], g.has["budgets"], g.has["nodes"], g.hasSuccessor = true, true, false, true
		}
	})
}

func playSeeds(t *testing.T, seeds int, configure func(*generator)) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGenerator(t, int64(seed))
				configure(g)
				defer func() { g.stopLoop() }()

				g.populate()
				for range 4 {
					g.playRound()
				}
			})
		})
	}
}

// The features of a cluster. Each seed has only some, since together they would leave most pods pending.
var clusterFeatures = []string{
	"spread", "affinity", "anti-affinity", "volumes", "budgets", "gangs", "within", "devices", "ports", "selectors",
	"quotas", "hangs", "outages", "restarts", "nodes",
}

var (
	generatedApps  = []string{"a", "b", "c", "d", "e"}
	generatedZones = []string{"east", "west", "north"}
)

// generator makes random changes to a simulation.
type generator struct {
	*simulation
	has      map[string]bool          // by feature
	apps     map[string]scheduler.Pod // templates, by name
	zones    []string
	nodeSize int64
}

func pickOne[T any](rng *rand.Rand, choices ...T) T { return choices[rng.Intn(len(choices))] }

func newGenerator(t *testing.T, seed int64) *generator {
	rng := rand.New(rand.NewSource(seed))
	s := &simulation{
		model: model{
			nodes: map[string]scheduler.Node{}, pods: map[string]*scheduler.Pod{}, gangs: map[string]scheduler.Gang{},
			quotas: map[string]scheduler.Quota{}, budgets: map[string]scheduler.Budget{},
			claims: map[string]scheduler.Claim{}, volumes: map[string]scheduler.Volume{}, hasStorage: rng.Intn(8) > 0,
		},
		t: t, rng: rng, stopLoop: func() {}, hangs: map[string]bool{}, called: make(chan struct{}, 1),
		doubted: map[string]string{}, timesOutTill: map[string]time.Time{},
		preempt:  pickOne(rng, scheduler.PreemptLower, scheduler.PreemptWithinBudget),
		isAtomic: rng.Intn(2) == 0, hasSuccessor: rng.Intn(2) == 0, recovers: rng.Intn(2) == 0,
	}
	if rng.Intn(10) == 0 {
		s.preempt = ""
	}
	s.oracle.s = s

	g := &generator{
		simulation: s, has: map[string]bool{}, apps: map[string]scheduler.Pod{},
		zones: generatedZones[:pickOne(rng, 1, 2, 2, 2, 3)], nodeSize: pickOne[int64](rng, 1, 2, 2, 4, 4),
	}
	oneIn := 2 + rng.Intn(3)
	for _, feature := range clusterFeatures {
		if rng.Intn(oneIn) == 0 {
			g.has[feature] = true
		}
	}

	if g.has["volumes"] && seed%8 == 4 { // not by chance, which would change what each pinned seed does
		g.has["attach limits"] = true
	}

	s.notef("Preempt %q, atomic %v, storage %v, budgets recover %v, features %v",
		s.preempt, s.isAtomic, s.hasStorage, s.recovers, slices.Sorted(maps.Keys(g.has)))
	return g
}

// uses reports whether to use a feature this time.
func (g *generator) uses(feature string) bool { return g.has[feature] && g.rng.Intn(2) == 0 }

// populate fills the nodes with pods of a low priority, or there would be little to preempt.
func (g *generator) populate() {
	w := &g.watched
	for _, class := range modelClasses {
		w.classes.Put(class.Name, class, 0)
	}
	for _, set := range []interface{ Sync(uint64) }{
		&w.nodes, &w.pods, &w.gangs, &w.quotas, &w.budgets, &w.claims, &w.volumes, &w.classes,
	} {
		set.Sync(0)
	}

	for i := range 2 + g.rng.Intn(4) {
		g.addNode(i)
		if g.has["volumes"] && g.rng.Intn(3) > 0 {
			g.addVolume()
		}
	}
	g.submit("a", 0, 1+g.rng.Intn(4))
	g.submit("b", g.rng.Int31n(2), 2+g.rng.Intn(3))
	if g.has["budgets"] {
		g.changeBudget()
	}
	if g.has["budgets"] && !g.has["hangs"] && g.rng.Intn(25) == 0 {
		g.addProtectedNodes()
	}

	g.restartLoop()
	g.oracle.checkRest()
}

// addProtectedNodes adds more nodes than a search for victims may want to try. They come first by name, and a budget
// protects their pods.
func (g *generator) addProtectedNodes() {
	g.notef("130 nodes are full of pods whose budget allows 0")
	for i := range 130 {
		n := g.newNode(fmt.Sprint("m", i), i)
		putRow(g.simulation, g.nodes, &g.watched.nodes, n)
		g.putPod(scheduler.Pod{
			Namespace: "z", Name: n.Name, Node: n.Name, Labels: clusterparts.Labels{"app": "z"},
			Requests: n.Allocatable,
		})
	}
	putRow(g.simulation, g.budgets, &g.watched.budgets,
		scheduler.Budget{Namespace: "z", Name: "z", Selector: selectorOfApp("z")})
}

func (g *generator) playRound() {
	for range pickOne(g.rng, 1, 1, 2, 3, 5) {
		g.change()
		g.runFor(pickOne(g.rng, 0, 50*time.Millisecond, time.Second, 5*time.Second, 20*time.Second))
		if g.uses("restarts") {
			g.restartLoop()
			g.serveCalls()
		}
	}
	g.oracle.checkRest()
}

func (g *generator) change() {
	changes := []func(){g.submitAny, g.submitAny, g.submitAny, g.submitTogether, g.removePod}
	add := func(feature string, more ...func()) {
		if g.has[feature] {
			changes = append(changes, more...)
		}
	}
	add("volumes", g.addVolume, g.addMissingClaims)
	add("budgets", g.changeBudget)
	add("gangs", g.changeMin)
	add("quotas", g.changeQuota)
	add("hangs", g.removeStuckPods)
	add("outages", g.failEvictions, g.abandonPreemption, g.failBindings)
	add("nodes", g.changeNode, g.changeNode)
	add("replaces", g.replacePod)
	add("reuse", g.reusePod, g.reusePod, g.reusePod)
	add("time-outs", g.timeOutBindings, g.timeOutBindings, g.timeOutBindings)
	add("late storage", g.abandonVolume, g.abandonVolume, g.abandonVolume)
	add("drains", g.drainNode, g.drainNode, g.drainNode)
	if g.uses("late watches") {
		g.lateTill = time.Now().Add(pickOne(g.rng, 500*time.Millisecond, 12*time.Second, 2*time.Minute))
		g.notef("the watches are late until %s", g.lateTill.UTC().Format(time.TimeOnly))
	}

	pickOne(g.rng, changes...)()
}

// announce must precede each write of the generator. The loop's calls are served first, since a plain Bind cannot take
// back a decision that the write outdates.
func (g *generator) announce(format string, args ...any) {
	g.serveCalls()
	g.notef(format, args...)
	g.oracle.noteChange()
}

func (g *generator) newNode(name string, i int) scheduler.Node {
	zone := g.zones[i%len(g.zones)]
	return scheduler.Node{
		Name:        name,
		Labels:      clusterparts.Labels{clusterparts.LabelHostname: name, clusterparts.LabelZone: zone},
		Allocatable: scheduler.Resources{"cpu": g.nodeSize},
	}
}

func (g *generator) addNode(i int) {
	n := g.newNode(fmt.Sprint("n", i), i)
	if g.rng.Intn(4) == 0 {
		n.Allocatable["cpu"] = 1 + g.rng.Int63n(4)
	}
	if g.has["attach limits"] {
		n.Allocatable[cloudAttachLimit] = 1 + g.rng.Int63n(2)
	}
	if g.has["devices"] {
		n.Allocatable["gpu"] = g.rng.Int63n(3)
	}
	if g.uses("selectors") && g.rng.Intn(2) == 0 {
		n.Taints = []scheduler.Taint{{Key: "dedicated", Effect: scheduler.NoSchedule}}
	}

	g.hangs[n.Name] = g.uses("hangs")
	g.putNode(n)
}

func (g *generator) putNode(n scheduler.Node) {
	g.announce("node %s in %s: %v, taints %d, cordoned %v, hangs %v",
		n.Name, n.Labels[clusterparts.LabelZone], n.Allocatable, len(n.Taints), n.Unschedulable, g.hangs[n.Name])
	putRow(g.simulation, g.nodes, &g.watched.nodes, n)
}

// changeNode adds, cordons, resizes or deletes a node.
func (g *generator) changeNode() {
	i := g.rng.Intn(5)
	n, exists := g.nodes[fmt.Sprint("n", i)]
	switch kind := g.rng.Intn(3); {
	case !exists:
		g.addNode(i)
	case kind == 0:
		n.Unschedulable = !n.Unschedulable
		g.putNode(n)
	case kind == 1 || len(g.nodes) == 1:
		n.Allocatable = maps.Clone(n.Allocatable)
		n.Allocatable["cpu"] = 1 + g.rng.Int63n(4)
		g.putNode(n)
	default:
		g.announce("node %s is deleted", n.Name)
		deleteRow(g.simulation, g.nodes, &g.watched.nodes, n.Name)
	}
}

func (g *generator) pickTopology() string {
	return pickOne(g.rng, clusterparts.LabelHostname, clusterparts.LabelZone)
}

// pickDomain returns a label of one of the nodes.
func (g *generator) pickDomain() (key, value string) {
	key = g.pickTopology()
	return key, pickOne(g.rng, inKeyOrder(g.nodes)...).Labels[key]
}

func (g *generator) addVolume() {
	key, value := g.pickDomain()
	v := volumeAt(g.newName("disk"), "disk", key, value)
	g.announce("volume %s in %s", v.Name, value)
	putRow(g.simulation, g.volumes, &g.watched.volumes, v)
}

func selectorOfApp(name string) *clusterparts.Selector {
	selector, _ := clusterparts.ParseSelector("app=" + name)
	return selector
}

// newTemplate returns the pod of a new app, and sets its gang.
func (g *generator) newTemplate(app string, priority int32, replicas int) scheduler.Pod {
	p := scheduler.Pod{
		Namespace: "x", Labels: clusterparts.Labels{"app": app}, Priority: priority, NoPreemption: g.rng.Intn(20) == 0,
		Requests: scheduler.Resources{"cpu": pickOne(g.rng, 1, (g.nodeSize+1)/2, g.nodeSize)},
	}
	if g.uses("quotas") {
		p.Namespace = "y"
	}

	var traits []string
	pickTerm := func(verb string) []scheduler.PodTerm {
		other, key := pickOne(g.rng, app, "a", "b", pickOne(g.rng, generatedApps...)), g.pickTopology()
		traits = append(traits, fmt.Sprint(verb, " ", other, " by ", key))
		return []scheduler.PodTerm{{Selector: selectorOfApp(other), TopologyKey: key}}
	}
	if g.uses("affinity") {
		p.PodAffinity = pickTerm("near")
	}
	if g.uses("anti-affinity") {
		p.PodAntiAffinity = pickTerm("avoids")
	}
	if g.uses("spread") {
		other, key := pickOne(g.rng, app, app, app, pickOne(g.rng, generatedApps...)), g.pickTopology()
		traits = append(traits, fmt.Sprint("spreads ", other, " by ", key))
		p.Spread = []scheduler.Spread{{Selector: selectorOfApp(other), TopologyKey: key, MaxSkew: 1}}
	}
	if g.uses("preferences") {
		key, value := g.pickDomain()
		switch g.rng.Intn(3) {
		case 0:
			p.PreferNodes = []scheduler.PreferredNodes{{Weight: 1, Term: volumeAt("", "", key, value).Nodes[0]}}
		case 1:
			p.PreferPods = []scheduler.PreferredPods{{Weight: -100, Term: pickTerm("would avoid")[0]}}
		default:
			if p.Spread == nil {
				p.Spread = []scheduler.Spread{{Selector: selectorOfApp(app), TopologyKey: key, MaxSkew: 1, Soft: true}}
			}
		}
	}

	if g.uses("devices") {
		p.Share = scheduler.Share{Resource: "gpu", Milli: pickOne[int32](g.rng, 300, 500, 700)}
	} else if g.uses("devices") {
		p.Requests["gpu"] = 1
	}
	if g.uses("ports") {
		p.HostPorts = []scheduler.HostPort{{Port: 80}}
	}
	if g.uses("selectors") {
		key, value := g.pickDomain()
		p.NodeSelector = clusterparts.Labels{key: value}
	}
	if g.uses("selectors") {
		p.Tolerations = []scheduler.Toleration{{Key: "dedicated", Operator: scheduler.OpExists}}
	}
	if g.uses("volumes") {
		p.Claims = []string{pickOne(g.rng, "disk", "disk", "disk", "cloud", "disk-shared", "disk-single")}
	}
	if g.uses("attach limits") {
		p.Claims = []string{"cloud"}
	}

	if g.uses("gangs") || g.uses("within") {
		p.Gang = app
		gang := scheduler.Gang{Namespace: p.Namespace, Name: app, Min: max(1, replicas-pickOne(g.rng, 0, 0, 1))}
		if g.has["within"] {
			gang.Within = []string{clusterparts.LabelHostname, clusterparts.LabelZone}[g.rng.Intn(2):]
			gang.Required = g.rng.Intn(2) == 0
		}
		g.putGang(gang)
	}

	g.notef("app %s/%s: priority %d, never preempts %v, %v, share %d, ports %d, on %v, tolerations %d, claims %v, %v",
		p.Namespace, app, priority, p.NoPreemption, p.Requests, p.Share.Milli, len(p.HostPorts), p.NodeSelector,
		len(p.Tolerations), p.Claims, traits)
	return p
}

func (g *generator) putGang(gang scheduler.Gang) {
	g.announce("gang %+v", gang)
	putRow(g.simulation, g.gangs, &g.watched.gangs, gang)
}

func (g *generator) submitAny() {
	g.submit(pickOne(g.rng, "a", "b", "c", "c", "d", "d", "e", "e"), 1+g.rng.Int31n(3), pickOne(g.rng, 1, 1, 2, 3, 4))
}

// submitTogether submits apps while the loop is down, so that one plan covers them all.
func (g *generator) submitTogether() {
	g.announce("the loop stops")
	g.stopLoop()
	g.state = nil
	for range 1 + g.rng.Intn(3) {
		g.submitAny()
	}
	g.restartLoop()
}

// submit adds replicas to an app. The priority applies if the app is new.
func (g *generator) submit(app string, priority int32, replicas int) {
	if _, exists := g.apps[app]; !exists {
		g.apps[app] = g.newTemplate(app, priority, replicas)
	}

	for range replicas {
		p := g.apps[app]
		p.Name = g.newName(app)
		if len(p.Claims) > 0 {
			p.Claims = []string{p.Claims[0] + "-" + app}
			if strings.Count(p.Claims[0], "-") == 1 { // each replica has its own
				p.Claims[0] += fmt.Sprint(g.serial)
			}
			if g.rng.Intn(8) > 0 {
				g.addClaim(&p)
			}
		}

		g.announce("%s is submitted", p.Key())
		g.putPod(p)
	}
}

// replacePod submits a successor. Chance removes the old pod.
func (g *generator) replacePod() {
	old := g.podsWhere(func(p *scheduler.Pod) bool { return isRunning(p) && p.Namespace != "z" && len(p.Claims) == 0 })
	if len(old) == 0 {
		return
	}

	p := pickOne(g.rng, old...)
	successor := g.apps[p.Labels["app"]]
	successor.Name, successor.Replaces = g.newName(p.Labels["app"]), []string{p.Name}
	g.announce("%s is submitted, and replaces %s", successor.Key(), p.Name)
	g.putPod(successor)
}

// addClaim adds a pod's claim if it is missing. The name of the claim begins with its class.
func (g *generator) addClaim(p *scheduler.Pod) {
	class, rest, _ := strings.Cut(p.Claims[0], "-")
	claim := scheduler.Claim{Namespace: p.Namespace, Name: p.Claims[0], Class: class}
	if strings.HasPrefix(rest, "single") {
		claim.Modes = []string{scheduler.ReadWriteOncePod}
	}
	if _, exists := g.claims[claim.Key()]; !exists {
		g.announce("claim %s", claim.Key())
		putRow(g.simulation, g.claims, &g.watched.claims, claim)
	}
}

func (g *generator) addMissingClaims() {
	for _, p := range g.podsWhere(func(p *scheduler.Pod) bool { return len(p.Claims) > 0 }) {
		g.addClaim(p)
	}
}

// removePod prefers the pods that wait for victims.
func (g *generator) removePod() {
	pods := inKeyOrder(g.pods)
	if len(g.oracle.last.nominated) > 0 && g.rng.Intn(3) > 0 {
		pods = inKeyOrder(g.oracle.last.nominated)
	}
	if len(pods) == 0 {
		return
	}

	p := g.pods[pickOne(g.rng, pods...).Key()]
	g.announce("%s is deleted", p.Key())
	if isRunning(p) && g.rng.Intn(2) == 0 {
		g.terminate(*p, func() { g.oracle.noteChange() })
	} else {
		g.deletePod(p.Key())
	}

	// The budgets' controller notices. After a lost call of Evict, the loop takes this for its eviction.
	for _, b := range inKeyOrder(g.budgets) {
		if g.hasCurrentSnapshots && covers(b, p) {
			g.changeAllowance(b.Key(), 0)
		}
	}
}

func (g *generator) removeStuckPods() {
	for _, p := range g.podsWhere(func(p *scheduler.Pod) bool { return p.Terminating && g.hangs[p.Node] }) {
		g.announce("%s is deleted by force", p.Key())
		g.deletePod(p.Key())
	}
}

func (g *generator) changeBudget() {
	g.putBudget(pickOne(g.rng, "a", "a", "b", "b", "c", "all"), pickOne[int32](g.rng, 0, 1, 1, 2))
}

// putBudget sets the budget of an app, or of "all".
func (g *generator) putBudget(name string, allowed int32) {
	b := scheduler.Budget{Namespace: "x", Name: name, Selector: selectorOfApp(name), Allowed: allowed}
	if name == "all" {
		b.Selector = &clusterparts.Selector{}
	}
	g.announce("budget %s allows %d", b.Key(), b.Allowed)
	g.catchUp() // the loop cannot keep to a limit that it does not know
	putRow(g.simulation, g.budgets, &g.watched.budgets, b)
}

func (g *generator) changeMin() {
	if len(g.gangs) > 0 {
		gang := pickOne(g.rng, inKeyOrder(g.gangs)...)
		gang.Min = 1 + g.rng.Intn(4)
		g.putGang(gang)
	}
}

func (g *generator) changeQuota() {
	quota := scheduler.Quota{
		Namespace: pickOne(g.rng, "x", "y"), Name: "quota",
		Hard: scheduler.Resources{"cpu": g.rng.Int63n(4 * g.nodeSize)},
	}
	g.announce("quota %s: %v", quota.Key(), quota.Hard)
	putRow(g.simulation, g.quotas, &g.watched.quotas, quota)
}

// failEvictions also submits pods, so that there are evictions to fail.
func (g *generator) failEvictions() {
	outage := pickOne(g.rng, 3*time.Second, 25*time.Second)
	g.announce("evictions fail for %v", outage)
	g.evictFailsTill = time.Now().Add(outage)
	g.submitAny()
}

// abandonPreemption deletes the preemptors whose victims could not be evicted yet. Their apps come back later,
// and must look for victims on other nodes. Chance alone seldom does that.
func (g *generator) abandonPreemption() {
	if g.has["budgets"] {
		g.putBudget("a", 1)
		g.putBudget("b", 1)
	}
	g.failEvictions()
	g.runFor(time.Second)

	preemptors := inKeyOrder(g.oracle.last.nominated)
	for _, p := range preemptors {
		g.announce("%s is deleted", p.Key())
		g.deletePod(p.Key())

		if n, exists := g.nodes[p.Node]; exists {
			n.Unschedulable = true
			g.putNode(n)
		}
	}

	g.runFor(restAfter)
	for _, p := range preemptors {
		g.submit(p.Labels["app"], p.Priority, 1)
	}
}

func (g *generator) failBindings() {
	g.announce("half of the bindings fail for 5s")
	g.bindFailsTill = time.Now().Add(5 * time.Second)
	g.submitAny()
}

// submitBehindLateWatch lets the loop see new pods, and nothing after them for two minutes. It returns those pods.
func (g *generator) submitBehindLateWatch() []*scheduler.Pod {
	before := maps.Clone(g.pods)
	g.submit(pickOne(g.rng, generatedApps...), 0, 1)
	g.catchUp()
	g.lateTill = time.Now().Add(2 * time.Minute)
	g.notef("the watches are late for two minutes")
	return g.podsWhere(func(p *scheduler.Pod) bool { return before[p.Key()] == nil })
}

// reusePod unbinds a pod whose binding the loop has not seen, or creates it again. A repeated call then binds it.
func (g *generator) reusePod() {
	g.removePod()
	for _, p := range g.submitBehindLateWatch() {
		g.announce("%s is pending again", p.Key())
		if g.rng.Intn(2) == 0 {
			g.deletePod(p.Key())
		}
		g.submitAny()
		g.putPod(*p)
	}
	g.runFor(15 * time.Second)
}

// timeOutBindings keeps a pod in doubt until a preemptor wants its room.
func (g *generator) timeOutBindings() {
	g.removePod()
	for _, p := range g.submitBehindLateWatch() {
		g.notef("the bindings of %s time out for a minute", p.Key())
		g.timesOutTill[p.Key()] = time.Now().Add(time.Minute)
	}

	// The preemptor was created before the watch became late.
	vip := scheduler.Pod{Namespace: "x", Name: g.newName("vip"), Priority: 9, Labels: clusterparts.Labels{"app": "vip"}}
	vip.Requests = scheduler.Resources{"cpu": g.nodeSize}
	g.announce("%s is submitted", vip.Key())
	g.pods[vip.Key()] = &vip
	g.watched.pods.Put(vip.Key(), vip, 0)
	g.afterWrite()
	g.runFor(time.Minute)
}

// abandonVolume deletes a pod whose volume the loop has not seen bound, and submits another one that needs a volume.
func (g *generator) abandonVolume() {
	g.addVolume()
	g.storageLateTill = time.Now().Add(pickOne(g.rng, 12*time.Second, 40*time.Second))
	for range 2 {
		p := scheduler.Pod{Namespace: "x", Name: g.newName("s"), Labels: clusterparts.Labels{"app": "s"}}
		p.Requests, p.Claims = scheduler.Resources{"cpu": 1}, []string{"disk-" + p.Name}
		g.addClaim(&p)
		g.announce("%s is submitted", p.Key())
		g.putPod(p)

		g.runFor(pickOne(g.rng, 0, 15*time.Second))
		if g.pods[p.Key()] != nil {
			g.deletePod(p.Key())
		}
		g.runFor(15 * time.Second)
	}
}

// drainNode adds a node for the pods of the drained one.
func (g *generator) drainNode() {
	n := pickOne(g.rng, inKeyOrder(g.nodes)...)
	g.putNode(g.newNode(g.newName("spare"), g.serial))
	g.putBudget("all", 1)

	n.Unschedulable, n.Taints = true, []scheduler.Taint{drainTaint}
	g.putNode(n)
}
