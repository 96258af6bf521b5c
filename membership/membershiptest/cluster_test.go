package membershiptest_test

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/membershiptest"
)

func TestMain(m *testing.M) { leak.Main(m) }

// Each kind of fault and its repair take effect, in both real and virtual time.
func TestCluster(t *testing.T) {
	leak.Check(t) // for the subtests in real time, which mostly wait and so run all at once
	var inRealTime sync.WaitGroup
	defer inRealTime.Wait()

	for what, f := range map[string]func(t *testing.T, c *membershiptest.Cluster){
		"partition": func(t *testing.T, c *membershiptest.Cluster) {
			c.Partition([]string{"n0", "n1"}, []string{"n2"})
			c.Until("n2 fails", func() bool { return all(c, "n2", membership.Failed) })
			c.Heal()
		},
		"cuts": func(t *testing.T, c *membershiptest.Cluster) {
			c.Cut("n2", "n0")
			c.Cut("n2", "n1")
			c.Until("n2 fails", func() bool { return all(c, "n2", membership.Failed) })
			c.Heal()
		},
		"delays": func(t *testing.T, c *membershiptest.Cluster) {
			c.Delay("n2", "n0", 10*time.Second)
			c.Delay("n2", "n1", 10*time.Second)
			c.Loss(0) // does not remove the delays
			c.Until("n2 fails", func() bool { return all(c, "n2", membership.Failed) })
			c.Heal()
		},
		"loss": func(t *testing.T, c *membershiptest.Cluster) {
			c.Loss(1)
			c.Until("n2 fails", func() bool { return all(c, "n2", membership.Failed) })
			c.Heal()
		},
		"pause": func(t *testing.T, c *membershiptest.Cluster) {
			c.Pause("n2")
			c.WaitConverged()
			if !all(c, "n2", membership.Failed) || len(c.Members()) != 3 {
				t.Error("it is not noticed, or ends the member")
			}
			c.Resume("n2")
		},
		"crash and restart": func(t *testing.T, c *membershiptest.Cluster) {
			was := c.Member("n2").Self()
			c.Crash("n2")
			if c.Member("n2") != nil || len(c.Members()) != 2 || len(c.Names()) != 3 {
				t.Error("it is up, or unknown")
			}

			c.WaitConverged()
			if !all(c, "n2", membership.Failed) {
				t.Error("it is not noticed")
			}

			if now := c.Restart("n2").Self(); now.Boot == was.Boot || now.Addr != was.Addr {
				t.Errorf("%+v, was %+v", now, was)
			}
		},
		"pause and restart": func(t *testing.T, c *membershiptest.Cluster) {
			c.Pause("n2")
			c.Restart("n2")
		},
		"leave and restart": func(t *testing.T, c *membershiptest.Cluster) {
			if err := c.Member("n2").Leave(t.Context()); err != nil {
				t.Error(err)
			}
			c.WaitConverged()
			if c.Member("n2") != nil || !all(c, "n2", membership.Left) {
				t.Error("it is up, or did not leave")
			}
			c.Restart("n2")
		},
		"move": func(t *testing.T, c *membershiptest.Cluster) {
			was := c.Member("n2").Self()
			if now := c.Move("n2").Self(); now.Boot == was.Boot || now.Addr == was.Addr {
				t.Errorf("%+v, was %+v", now, was)
			}
		},
	} {
		test := func(t *testing.T) {
			c := membershiptest.New(t, 3, membershiptest.Seed(7),
				membershiptest.Link(time.Millisecond, time.Millisecond, 0.01),
				membershiptest.Configure(func(cfg *membership.Config) { cfg.ProbeInterval = 100 * time.Millisecond }))
			f(t, c)
			c.WaitConverged()
			for _, m := range c.Members() {
				c.Until("three members are alive", func() bool { return m.Stats().Alive == 3 })
			}
		}

		t.Run(what+", virtual", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leak.Check(t)
				test(t)
			})
		})

		if !testing.Short() {
			inRealTime.Go(func() { t.Run(what+", real", test) })
		}
	}
}

// all reports whether all other running members see the member in state s.
func all(c *membershiptest.Cluster, name string, s membership.State) bool {
	for _, m := range c.Members() {
		if x, _ := m.Member(name); x.State != s && m.Self().Name != name {
			return false
		}
	}
	return true
}

// Added members join the existing cluster or start a new one.
func TestAdd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membershiptest.New(t, 2)
		if n := c.Add(nil).Self().Name; n != "n2" {
			t.Error(n)
		}

		c.WaitConverged()
		c.Add(func(cfg *membership.Config) { cfg.Name, cfg.Seeds = "apart", []string{} })
		time.Sleep(time.Minute)

		for _, m := range c.Members() {
			want := 3
			if m.Self().Name == "apart" {
				want = 1
			}
			if s := m.Stats(); s.Alive != want || !s.Synced {
				t.Errorf("%s sees %+v", m.Self().Name, s)
			}
		}
	})
}

// A one-way cut between two of three members does not make either fail.
func TestCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membershiptest.New(t, 3)
		c.Cut("n0", "n1")
		for range 60 {
			time.Sleep(time.Second)
			for _, m := range c.Members() {
				if s := m.Stats(); s.Failed > 0 {
					t.Fatalf("%s sees %+v", m.Self().Name, s)
				}
			}
		}
	})
}

// Invalid use fails the test with an explanation.
func TestFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spy := new(tester)
		defer spy.end()

		c := membershiptest.New(spy, 2)
		c.Partition([]string{"n0"})
		c.Until("n1 fails", func() bool { return all(c, "n1", membership.Failed) })

		for want, f := range map[string]func(){
			`no member "n7"`:         func() { c.Cut("n0", "n7") },
			`a member "n1" already`:  func() { c.Add(func(cfg *membership.Config) { cfg.Name = "n1" }) },
			`opening N: `:            func() { c.Add(func(cfg *membership.Config) { cfg.Name = "N" }) },
			"n0 sees n0 alive (boot": c.WaitConverged,
		} {
			func() {
				defer func() {
					if said, _ := recover().(string); !strings.Contains(said, want) {
						t.Errorf("said %q, not %q", said, want)
					}
				}()
				f()
			}()
		}
	})
}

func TestKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membershiptest.New(t, 3)
		time.Sleep(time.Second)

		began := time.Now()
		c.Kill("n2")
		c.WaitConverged()
		if took := time.Since(began); took > 200*time.Millisecond || c.Member("n2") != nil {
			t.Errorf("the kill was noticed after %v; n2 is %v", took, c.Member("n2"))
		}

		c.Restart("n2")
		c.WaitConverged()
	})
}
