package procfs

import "testing"

func TestOOMScoresAreAKubelets(t *testing.T) {
	const machine = 8 << 30
	for name, c := range map[string]struct {
		spared       bool
		request      int64
		ofNode, want int
	}{
		"Guaranteed":             {true, 1 << 30, -999, -997},
		"no request":             {false, 0, -999, 1000},
		"a tiny request":         {false, 1 << 20, -999, 999},
		"a quarter":              {false, 2 << 30, -999, 750},
		"more than the machine":  {false, 1 << 62, -999, 3},
		"a node without a score": {true, 1 << 30, 0, 2},
		"a node that goes first": {false, 2 << 30, 1000, 1000},
	} {
		if got := chooseOOMScore(c.spared, c.request, machine, c.ofNode); got != c.want {
			t.Errorf("%s: the score is %d; want %d", name, got, c.want)
		}
	}
}
