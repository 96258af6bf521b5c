package dns

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

func TestRecordIndexFindsWhatComparingAllFinds(t *testing.T) {
	forms := []string{
		"A 10.0.0.%d", "AAAA fd00::%d", "MX 10 mail%d.test.", "MX 10 MAIL%d.test.", `TXT "a%d"`, `TXT "A%d"`,
		"SRV 0 0 %d a.test.", "SRV 0 0 %d A.test.", "CNAME a%d.test.", "NSEC a%d.test. A",
		"HTTPS 1 . port=%d alpn=h2", "HTTPS 1 . alpn=h2 port=%d",
		"RRSIG A 8 2 60 20300101000000 20200101000000 %d test. AAAA",
	}

	for seed := range scale.Seeds(t, 50) {
		r := rand.New(rand.NewPCG(seed, 0))
		validator := recordValidator{}
		var accepted []mdns.RR
		for range 300 {
			data := fmt.Sprintf(forms[r.IntN(len(forms))], 60+r.IntN(40))
			rr, err := mdns.NewRR(fmt.Sprintf("h.test. %d IN %s", 60+r.IntN(5)/4, data))
			if err != nil {
				t.Fatal(err)
			}

			var want error
			for i := 0; i < len(accepted) && want == nil; i++ {
				want = checkRecordConflict(rr, accepted[i])
			}

			got := validator.validate(rr, accepted, "test.")
			if fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("seed %d: %v beside %d records: got %v; want %v", seed, rr, len(accepted), got, want)
			}
			if got == nil {
				accepted = append(accepted, rr)
			}
		}
	}
}

func TestRecordIsComparedWithFewOfItsName(t *testing.T) {
	validator := recordValidator{}
	var all []mdns.RR
	for i := range 2000 {
		header := mdns.RR_Header{Name: "h.test.", Rrtype: mdns.TypeA, Class: mdns.ClassINET}
		rr := &mdns.A{Hdr: header, A: []byte{10, 0, byte(i >> 8), byte(i)}}
		if n := len(validator.rivalsOf(rr, all)); n > maxUnindexedRecords {
			t.Fatalf("record %d is compared with %d others", i, n)
		}
		all = append(all, rr)
	}
}
