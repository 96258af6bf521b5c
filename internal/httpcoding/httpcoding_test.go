package httpcoding

import (
	"net/http"
	"strings"
	"testing"
)

func TestAcceptsGzip(t *testing.T) {
	for want, headers := range map[bool][]string{
		true:  {"gzip", "br, GZIP; q=0.5", "br,\tgzip", "br\ngzip", "*", "*;q=0, gzip", "gzip;q=x"},
		false: {"", "br", "gzipped", "gzip;q=0", "gzip;\tQ=0.000", "gzip;q=-1", "*;q=0", "*, gzip;q=0", "gzip;q=0\n*"},
	} {
		for _, lines := range headers {
			if got := AcceptsGzip(http.Header{"Accept-Encoding": strings.Split(lines, "\n")}); got != want {
				t.Errorf("%q gives %t", lines, got)
			}
		}
	}
}
