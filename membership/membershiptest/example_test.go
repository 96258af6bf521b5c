package membershiptest_test

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/membershiptest"
)

// tester stands in for a *testing.T, which an Example does not have.
type tester struct {
	testing.TB
	ends []func()
}

func (t *tester) Helper()                   {}
func (t *tester) Cleanup(f func())          { t.ends = append(t.ends, f) }
func (t *tester) Fatalf(f string, a ...any) { panic(fmt.Sprintf(f, a...)) }

func (t *tester) end() {
	for _, f := range t.ends {
		f()
	}
}

// A member crashes, the others detect the failure, and the member restarts.
func Example() {
	t := new(tester) // in a test, use its t, ideally in a synctest bubble
	defer t.end()

	c := membershiptest.New(t, 3)
	c.Crash("n2")
	c.WaitConverged()
	gone, _ := c.Member("n0").Member("n2")
	fmt.Println(gone.Name, gone.State)

	c.Restart("n2")
	c.WaitConverged()
	back, _ := c.Member("n0").Member("n2")
	fmt.Println(back.Name, back.State, back.Boot != gone.Boot)
	// Output:
	// n2 failed
	// n2 alive true
}

// Each side of a partition sees the other side as failed.
func ExampleCluster_Partition() {
	t := new(tester) // in a test, use its t, ideally in a synctest bubble
	defer t.end()

	c := membershiptest.New(t, 3)
	c.Partition([]string{"n0", "n1"}, []string{"n2"})
	c.Until("both sides have noticed", func() bool {
		return c.Member("n0").Stats().Failed == 1 && c.Member("n2").Stats().Failed == 2
	})

	for _, m := range c.Member("n2").All() {
		fmt.Println(m.Name, m.State)
	}

	c.Heal()
	c.WaitConverged()
	fmt.Println(c.Member("n2").Stats().Alive, "alive")
	// Output:
	// n0 failed
	// n1 failed
	// n2 alive
	// 3 alive
}

// A test can add members with the attributes that it needs.
func ExampleCluster_Add() {
	t := new(tester) // in a test, use its t, ideally in a synctest bubble
	defer t.end()

	c := membershiptest.Empty(t)
	for _, zone := range []string{"north", "south"} {
		c.Add(func(cfg *membership.Config) {
			cfg.Name = "db-" + zone
			cfg.Attributes.Labels = clusterparts.Labels{clusterparts.LabelZone: zone}
		})
	}

	c.WaitConverged()
	for _, m := range c.Member("db-north").All() {
		fmt.Println(m.Name, m.Attributes.Labels[clusterparts.LabelZone])
	}
	// Output:
	// db-north north
	// db-south south
}
