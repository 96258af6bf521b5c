package kube

import "testing"

func TestUsualQuantitiesAreParsedLikeAllOthers(t *testing.T) {
	for _, resource := range []string{"cpu", "memory"} {
		for _, number := range []string{"", "0", "007", "1500", "999999", "1000000", "1.5", "-1"} {
			for _, suffix := range []string{"", "m", "Ki", "Mi", "Gi", "Ti", "k", "e3", "x"} {
				got, err := ParseQuantity(resource, number+suffix)
				want, wantErr := parseAnyQuantity(resource, number+suffix)
				if got != want || (err == nil) != (wantErr == nil) {
					t.Errorf("%s %q is %d, %v; want %d, %v", resource, number+suffix, got, err, want, wantErr)
				}
			}
		}
	}
}
