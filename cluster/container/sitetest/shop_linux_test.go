package sitetest

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestShop(t *testing.T) {
	s := newSite(t)
	manifests, placed := string(must(os.ReadFile("testdata/shop.yaml"))), new(orders)
	balanced := []string{balancedAddr}
	v := s.newVisitor("http/1.1", balanced...)
	v.DisableKeepAlives = true

	change := func(replacements ...string) {
		manifests = strings.NewReplacer(replacements...).Replace(manifests)
		s.apply(manifests)
	}

	checkOrders := func() {
		t.Helper()
		var stored string
		s.eventually("the database answers", func(ctx context.Context) (err error) {
			stored, _, err = v.ask(ctx, "GET", "/api/orders")
			return err
		})
		if stored != placed.String() {
			t.Errorf("the number of orders and the sum of their IDs are %s; confirmed were %s", stored, placed)
		}
	}

	s.step("pushing the images", s.pushImages)
	s.step("the first start", func() {
		cert, key := s.issue(host)
		s.apply(fmt.Sprintf(`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop-tls"},
			"type": "kubernetes.io/tls", "data": %s}`,
			must(json.Marshal(map[string][]byte{"tls.crt": cert, "tls.key": key}))))
		s.apply(manifests)
		s.awaitPages(v, "Welcome")
	})

	if user := s.exec("db-0", "id", "-un"); user != "postgres" {
		t.Errorf("the database runs as %q", user)
	}

	s.underLoad("a rolling update", placed, balanced, func() {
		change("shop:1", "shop:2", "{labels: {app: web}}", `{labels: {app: web, round: "2"}}`)
	})
	if text, err := placed.place(t.Context(), v); !strings.HasPrefix(text, "2 api-") {
		t.Errorf("after the update, an order is answered with %q, %v", text, err)
	}

	before := s.awaitSettledPods()
	s.underLoad("a changed ConfigMap", placed, balanced, func() {
		change("Welcome", "Sale")
		s.awaitPages(v, "Sale")
	})

	// Connections to the balanced address break when it moves, so these visitors know the machines' own.
	s.underLoad("a restart of each node's program", placed, machineAddrs, func() {
		for _, m := range s.machines {
			s.restartNode(m)
		}
	})

	if after := s.awaitSettledPods(); !maps.Equal(after, before) {
		t.Errorf("the pods and their processes have changed from %v to %v", before, after)
	}

	checkOrders()
	for name := range before {
		if strings.HasPrefix(name, "redis-") {
			if counted := s.exec(name, "redis-cli", "get", "orders"); counted != fmt.Sprint(placed.count.Load()) {
				t.Errorf("Redis has counted %s of %d orders", counted, placed.count.Load())
			}
		}
	}

	db := s.pod("db-0")
	home := s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m.name == db.Status.Node })]
	s.step("a killed database", func() {
		for _, pid := range home.processes("postgres") {
			syscall.Kill(pid, syscall.SIGKILL) // those after the first process end with it
		}
		s.eventually("it is restarted", func(context.Context) error {
			now := s.pod("db-0").Status
			return expect(now.Restarts > db.Status.Restarts && now.Ready, "it is %+v", now)
		})
		checkOrders()
	})

	s.underLoad("orders after the kill", placed, balanced, func() {})

	for _, machines := range [][]*machine{{home}, s.machines} {
		s.step(fmt.Sprint("a reboot of ", len(machines), " of the machines"), func() {
			for _, m := range machines {
				s.must(m.box.CutPower())
			}
			s.boot(machines...)
			s.awaitSettledPods()
			checkOrders()
			s.awaitPages(v, "Sale")
		})

		s.underLoad("orders after the reboot", placed, balanced, func() {})
	}

	checkOrders()

	s.step("deleting it all", func() {
		_, _, err := s.Delete(t.Context(), []byte(manifests))
		s.must(err)
		s.eventually("no program runs", func(context.Context) error {
			return expect(len(s.countPrograms()) == 0, "there are %v", s.countPrograms())
		})
	})
}

// awaitPages returns when both copies of nginx have shown the page.
func (s *site) awaitPages(v visitor, want string) {
	s.Helper()
	pods := map[string]bool{}
	s.eventually("nginx shows "+want, func(ctx context.Context) error {
		page, header, err := v.ask(ctx, "GET", "/")
		if err != nil {
			return err
		}

		if page == want {
			pods[header.Get("Pod")] = true
		}
		return expect(len(pods) == 2, "only %v do; the last page was %q", pods, page)
	})
}

// countPrograms counts the containers of each program: the processes that are the first of their namespace.
func (s *site) countPrograms() map[string][]int {
	found := map[string][]int{}
	for _, m := range s.machines {
		for _, name := range []string{"postgres", "redis-server", "nginx", "shop"} {
			for _, pid := range m.processes(name) {
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
				if strings.Contains(string(status), "\t1\nNSpgid:") {
					found[name] = append(found[name], pid)
				}
			}
		}
	}

	return found
}

// awaitSettledPods returns when just the wanted pods run, and are ready. The result says for each its restarts and
// address, and for each program its processes.
func (s *site) awaitSettledPods() (all map[string]string) {
	s.Helper()
	s.eventually("the pods have settled", func(ctx context.Context) error {
		all = map[string]string{}
		running := s.countPrograms()
		for name, want := range map[string]int{"postgres": 1, "redis-server": 1, "nginx": 2, "shop": 6} {
			if len(running[name]) != want {
				return fmt.Errorf("the programs are %v", running)
			}
			all["the processes of "+name] = fmt.Sprint(slices.Sorted(slices.Values(running[name])))
		}

		pods := 0
		for row, err := range s.Pods.All(ctx) {
			if err != nil {
				return err
			}

			p := row.Value
			if !p.Status.Ready {
				return fmt.Errorf("%s is %+v", p.Name, p.Status)
			}

			all[p.Name] = fmt.Sprint(p.Status.Restarts, p.Status.Addrs)
			pods++
		}

		return expect(pods == 7, "there are %d pods", pods)
	})

	return all
}
