package dns

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/validation"
)

func loadedZone(t *testing.T, file string) *Zone {
	t.Helper()
	z := newZone(t, ZoneConfig{Origin: "corp.test"})
	if err := z.Load(strings.NewReader(file)); err != nil {
		t.Fatal(err)
	}
	return z
}

// wantRecords checks what All yields for a name.
func wantRecords(t *testing.T, z *Zone, name, want string) {
	t.Helper()
	records := slices.DeleteFunc(maps.Collect(z.All())[name], func(r Record) bool { return r.Type == "SOA" })
	if got := fmt.Sprint(records); got != want {
		t.Errorf("%s: %s, want %s", name, got, want)
	}
}

func TestSignedZoneFile(t *testing.T) {
	const sig = " 20300101000000 20200101000000 1 corp.test. AAAA"
	var log logBuffer

	z := newZone(t, ZoneConfig{Origin: "corp.test", Logger: log.newLogger()})
	if err := z.Load(strings.NewReader("$TTL 300\n@ SOA a b 1 2 3 4 5\nwww A 192.0.2.1\n RRSIG A 8 3 300" + sig +
		"\n 60 NSEC x A\n 60 RRSIG NSEC 8 3 60" + sig +
		"\nx RRSIG CNAME 8 3 300" + sig + "\n CNAME www\n NSEC @ CNAME\n")); err != nil {
		t.Fatal(err)
	}

	for qtype, want := range map[string]string{
		"A":     "192.0.2.1 www.corp.test.",
		"NSEC":  "corp.test. CNAME",
		"RRSIG": "CNAME 8 3 300" + sig,
	} {
		if got := queryZone(t, z, "x.corp.test.", qtype); got != "NOERROR "+want {
			t.Errorf("%s: %s", qtype, got)
		}
	}

	log.wantOnce(t, "SOA record is replaced", "no signatures")
}

const faultyZoneFile = `a 60 TXT ( "one;(" ; a comment with " and )
  "two" )
b A nonsense
  A 192.0.2.2
  CNAME a
sub NS ns.example.
out.example. A 192.0.2.3
c..d A 192.0.2.4
  A 192.0.2.5
key DNSKEY 256 3 8 !!!
$ORIGIN lab
$TTL 1h
$GENERATE 1-2 h$ 7 A 192.0.2.$
e 9 TXT x
  A 192.0.2.6
stray
f A`

func TestLoadPartial(t *testing.T) {
	z := loadedZone(t, "old A 192.0.2.1")
	strict := z.Load(strings.NewReader(faultyZoneFile))
	for file, want := range map[string]string{
		"a TXT x\n$ORIGIN a..b\nb TXT x": "line 2",
		"a TXT x\n$TTL soon":             "line 2",
		"a TXT x\nb TXT \"x\nc TXT x":    "line 2",
		"a TXT x\nb TXT (x":              "line 2",
		"not a zone file":                "line 1",
		"\xff\xfea\x00b":                 "UTF-16",
		"www IN A\u00a0192.0.2.1":        "no-break space",
		"```dns":                         "Markdown code fence",
		"www\u00a0IN A 192.0.2.1":        "invisible",
	} {
		if _, err := z.LoadPartial(strings.NewReader(file)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v", file, err)
		}
	}

	wantRecords(t, z, "old.corp.test.", "[{A 5s 192.0.2.1}]")

	skipped, err := z.LoadPartial(strings.NewReader(faultyZoneFile))
	lines := []int{3, 5, 6, 7, 8, 9, 10, 16, 17}
	if err != nil || len(skipped) != len(lines) || z.Stats().Skipped != len(lines) ||
		fmt.Sprint(strict) != errors.Join(skipped...).Error() {
		t.Fatalf("%v, skipped %q; Load: %v", err, skipped, strict)
	}

	for i, line := range lines {
		field, ok := errors.AsType[*clusterparts.FieldError](skipped[i])
		if !ok || !strings.HasPrefix(field.Reason, fmt.Sprintf("line %d: ", line)) {
			t.Errorf("%v, want line %d", skipped[i], line)
		}
	}

	for name, want := range map[string]string{
		"old":    "[]",
		"a":      `[{TXT 1m0s "one;(" "two"}]`,
		"b":      "[{A 1m0s 192.0.2.2}]",
		"h2.lab": "[{A 7s 192.0.2.2}]",
		"e.lab":  `[{TXT 9s "x"} {A 1h0m0s 192.0.2.6}]`,
	} {
		wantRecords(t, z, name+".corp.test.", want)
	}
}

func TestZoneFileAsEditorsSaveIt(t *testing.T) {
	const file = "www CNAME a ; comment\n@ NS a\n"
	for _, text := range []string{
		file,
		"\ufeff" + file,
		strings.ReplaceAll(file, "\n", "\r"),
		strings.ReplaceAll(file, "\n", " \r\n \r\n"),
	} {
		z := loadedZone(t, text)
		wantRecords(t, z, "www.corp.test.", "[{CNAME 5s a.corp.test.}]")
		wantRecords(t, z, "corp.test.", "[{NS 5s a.corp.test.}]")
	}
}

func TestZeroTTL(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		z := newZone(t, ZoneConfig{TTL: ZeroTTL})
		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
			t.Fatal(err)
		}

		serveInMemory(t, n, Config{
			Routes: map[string]Source{"cluster.local": z, "corp.test": copyOf(t, loadedZone(t, "www 0 A 192.0.2.1"))},
		})

		for name, want := range map[string]string{
			webName:             "NOERROR 10.0.0.1",
			"no.cluster.local.": "NXDOMAIN",
			"www.corp.test.":    "NOERROR 192.0.2.1",
		} {
			if m := wantAnswer(t, n, "client", name+" A", want); slices.Concat(m.Answer, m.Ns)[0].Header().Ttl != 0 {
				t.Errorf("%v", m)
			}
		}
	})
}

// Load accepts exactly the files of which LoadPartial skips nothing.
func FuzzLoadPartial(f *testing.F) {
	f.Add(faultyZoneFile)
	f.Fuzz(func(t *testing.T, file string) {
		z := newZone(t, ZoneConfig{Origin: "corp.test"})
		skipped, err := z.LoadPartial(strings.NewReader(file))
		if strict := z.Load(strings.NewReader(file)); (strict == nil) != (err == nil && len(skipped) == 0) {
			t.Errorf("Load: %v; LoadPartial: %v, %v", strict, skipped, err)
		}
	})
}

func TestLoadUTF16(t *testing.T) {
	z := loadedZone(t, "\xff\xfe"+strings.Join(strings.Split("a TXT x\r\nb A 192.0.2.1", ""), "\x00")+"\x00")
	wantRecords(t, z, "b.corp.test.", "[{A 5s 192.0.2.1}]")
}

func TestLoadRejectsInvisibleCharactersInEachField(t *testing.T) {
	for _, char := range []string{"\u00a0", "\u200b", "\ufeff", "\u00ad"} {
		for entry, isFatal := range map[string]bool{
			"www CNAME shop.example.com.?": false, "@ MX 10 ?mail": false, "_a._tcp SRV 0 0 80 ( ; a\n web? )": false,
			"w?w A 192.0.2.1": false, " TXT \"a\" b?": false, "$GENERATE 1-2 h$ CNAME t$?": false,
			"$ORIGIN corp.test.? ; ours": true, "$ORIGIN ?lab": true, "$ORIGIN? lab": true, "$TTL 6?0": true,
		} {
			file := "a TXT x\n" + strings.ReplaceAll(entry, "?", char) + "\nb TXT x"
			skipped, err := newZone(t, ZoneConfig{Origin: "corp.test"}).LoadPartial(strings.NewReader(file))
			all := fmt.Sprint(errors.Join(append(skipped, err)...))
			if (err != nil) != isFatal || !strings.Contains(all, "line 2: an invisible character") {
				t.Errorf("%+q: skipped %v, error %v", file, skipped, err)
			}
		}
	}

	z := loadedZone(t, "$TTL 7\u00a0\n\u00a0\na TXT \"x\u00a0y\" ; a\u200bcomment\n")
	wantRecords(t, z, "a.corp.test.", `[{TXT 7s "x\194\160y"}]`)

	// The next record inherits a name that is intact, and no other.
	skipped, err := z.LoadPartial(strings.NewReader("a MX 1 m\u200b\n A 192.0.2.1\nb\u200b TXT x\n A 192.0.2.2"))
	if err != nil || len(skipped) != 3 {
		t.Errorf("skipped %v, error %v", skipped, err)
	}
	wantRecords(t, z, "a.corp.test.", "[{A 5s 192.0.2.1}]")
}

func TestSetAndHostsRejectInvisibleCharacters(t *testing.T) {
	z := newZone(t, ZoneConfig{Origin: "corp.test"})
	for name, target := range map[string]string{"www": "shop.example.com.\u00a0", "www\u200b": "shop.example.com."} {
		if err := z.Set(name, Record{Type: "CNAME", Data: target}); err == nil {
			t.Errorf("%+q CNAME %+q is accepted", name, target)
		}

		var errs validation.FieldErrors
		newHostTable(map[string][]Record{name: {{Type: "CNAME", Data: target}}}, &errs)
		if !strings.Contains(fmt.Sprint(errs.Err()), "invisible") {
			t.Errorf("host %+q CNAME %+q: %v", name, target, errs.Err())
		}
	}
}
