package nft

import "testing"

func FuzzDecode(f *testing.F) {
	p := samplePlan(3)
	t := &batch{table: "test"}
	t.addDelta(Diff(nil, p), nil)

	for b := t.buf; len(b) > 0; {
		n := int(b[0]) | int(b[1])<<8 | int(b[2])<<16
		f.Add(b[20:n])
		b = b[n:]
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		_, _, _ = decodeChain(b)
		_, _ = decodeRule(b)

		_, s, err := decodeSet(b)
		if err == nil && s.Key != nil {
			_ = (&Plan{Sets: []Set{s}}).String()
		}

		for i := range p.Sets {
			ps, _ := decodeElements(b, &p.Sets[i])
			for _, e := range mergeIntervalEnds(&p.Sets[i], ps) {
				_ = p.Sets[i].formatElement(&e)
			}
		}
	})
}
