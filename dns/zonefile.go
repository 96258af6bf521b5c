package dns

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
	mdns "github.com/miekg/dns"
)

// Load replaces all static records with the records of a zone file (RFC 1035, section 5). Load syncs the zone, unless
// the zone also receives services or has ZoneConfig.ExpectServices; such a zone waits for the services. $INCLUDE is
// rejected, and the zone generates its own SOA record. The DNSSEC records of a signed file are served only to queries
// for their types. An invisible character, such as a no-break space, is an error outside quotes and comments.
//
// If the file has errors nothing is changed, and the error joins a [*clusterparts.FieldError] for each error, with the
// line number.
func (z *Zone) Load(zonefile io.Reader) error {
	f, err := z.parseFile(zonefile)
	if err != nil || len(f.skipped) > 0 {
		return errors.Join(append(f.skipped, err)...)
	}
	f.publishRecords()
	return nil
}

// LoadPartial is like [Zone.Load], but leaves out invalid records and serves the rest. Of two records that conflict,
// the first is served. skipped has a [*clusterparts.FieldError] for each record that was left out.
//
// LoadPartial fails and changes nothing if all records are invalid, or if an error puts the following lines in doubt: a
// read error, an invalid $ORIGIN or $TTL, or a quote or parenthesis that is never closed.
func (z *Zone) LoadPartial(zonefile io.Reader) (skipped []error, err error) {
	f, err := z.parseFile(zonefile)
	if err != nil || len(f.skipped) > 0 && len(f.records) == 0 {
		return nil, errors.Join(append(f.skipped, err)...)
	}
	f.publishRecords()
	return f.skipped, nil
}

// zoneFile is a zone file as far as it was parsed. The parser of miekg/dns stops at the first fault and tells no
// record's line, so each entry gets its own, and the state between entries is kept here.
type zoneFile struct {
	zone           *Zone
	records        map[string][]mdns.RR
	validator      recordValidator
	skipped        []error
	hasSOA, signed bool

	line     int // where the current entry begins
	origin   string
	owner    string // for entries that begin with a blank; "" after an invalid one
	ttl      uint32 // for entries without one
	fixedTTL bool   // ttl is from $TTL, and not from the previous record
}

func (z *Zone) parseFile(r io.Reader) (*zoneFile, error) {
	f := &zoneFile{
		zone: z, records: map[string][]mdns.RR{}, validator: recordValidator{},
		line: 1, origin: z.origin, owner: z.origin, ttl: z.ttl,
	}
	data, readErr := io.ReadAll(r)

	data, err := manifest.DecodeText(data)
	if err := errors.Join(readErr, err); err != nil {
		return f, recordError(z.origin, "zone file", err)
	}

	for text := string(data); text != ""; {
		n, _, err := scanZoneEntry(text)
		if err == nil {
			err = f.parseEntry(text[:n])
		}
		if err != nil {
			return f, f.errorAtLine(err)
		}
		f.line += strings.Count(text[:n], "\n")
		text = text[n:]
	}

	return f, nil
}

// scanZoneEntry returns the length of the first entry: up to the first line end outside parentheses and quotes.
// invisibleAt is the index of the entry's first invisible character outside quotes and comments, or -1.
func scanZoneEntry(text string) (length, invisibleAt int, err error) {
	invisibleAt = -1
	depth, quoted, comment := 0, false, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\n' && depth <= 0 && !quoted:
			return i + 1, invisibleAt, nil
		case comment:
			comment = c != '\n'
		case c == '\\' && !strings.HasPrefix(text[i+1:], "\n"):
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == ';':
			comment = true
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c > unicode.MaxASCII && invisibleAt < 0:
			if r, _ := utf8.DecodeRuneInString(text[i:]); isInvisible(r) {
				invisibleAt = i
			}
		}
	}

	if depth > 0 || quoted {
		return 0, invisibleAt, errors.New("a quote or parenthesis is never closed")
	}

	return len(text), invisibleAt, nil
}

// checkVisible rejects an entry with an invisible character, which the parser would take for a part of a name. It also
// returns the text before that character.
func checkVisible(entry string) (before string, err error) {
	_, i, _ := scanZoneEntry(entry) // an open quote is reported when the entry is parsed
	if i < 0 {
		return entry, nil
	}

	r, _ := utf8.DecodeRuneInString(entry[i:])
	cause := cmp.Or(pasted.Describe(string(r)), "remove it")
	return entry[:i], fmt.Errorf("an invisible character follows %+.60q: %s", entry[:i], cause)
}

// parseEntry applies a directive or adds records. It fails only if the following entries cannot be understood.
func (f *zoneFile) parseEntry(entry string) error {
	words := strings.Fields(entry)
	if len(words) == 0 || words[0][0] == ';' {
		return nil
	}

	switch directive := strings.ToUpper(pasted.AsItLooks(words[0])); {
	case directive == "$ORIGIN" || directive == "$TTL":
		if _, err := checkVisible(strings.TrimSpace(entry)); err != nil {
			return err
		}

		h, err := f.parseOwner(strings.TrimSpace(entry) + "\n@")
		f.origin, f.ttl, f.fixedTTL = h.Name, h.Ttl, f.fixedTTL || directive == "$TTL"
		if err != nil {
			return f.explainRefusal(strings.TrimSpace(entry)+"\n@ TXT x", err)
		}
	case directive == "$GENERATE" || directive == "$INCLUDE":
		f.addEntry(entry)
	case entry[0] != ' ' && entry[0] != '\t':
		f.addOwnedEntry(words[0], entry)
	case f.owner == "":
		f.skipRecord(errors.New("it continues an invalid name"))
	default:
		f.addOwnedEntry(f.owner, f.owner+entry)
	}

	return nil
}

// addOwnedEntry adds a record, and notes the name and TTL that the next may inherit.
func (f *zoneFile) addOwnedEntry(owner, entry string) {
	if before, err := checkVisible(entry); err != nil && !strings.ContainsAny(before, " \t") {
		f.owner = "" // the character is in the name, so the next entry must not inherit that
		f.skipRecord(err)
		return
	}

	rrs := f.addEntry(entry)
	if len(rrs) == 0 {
		h, _ := f.parseOwner(owner) // the entry is reported already
		f.owner = h.Name
		return
	}

	h := rrs[0].Header()
	f.owner = h.Name
	if !f.fixedTTL {
		f.ttl = h.Ttl
	}
}

// isInvisible reports whether r is a character, such as a no-break space, that gets into a name only by accident.
func isInvisible(r rune) bool { return r > unicode.MaxASCII && !unicode.IsPrint(r) }

// addEntry adds or skips the records of an entry, and returns those that parse.
func (f *zoneFile) addEntry(entry string) []mdns.RR {
	if _, err := checkVisible(entry); err != nil {
		f.skipRecord(err)
		return nil
	}

	rrs, err := f.parseRecords(entry)
	if err != nil {
		f.skipRecord(f.explainRefusal(entry, err))
	}

	for _, rr := range rrs {
		if err := f.addRecord(rr); err != nil {
			f.skipRecord(err)
		}
	}

	return rrs
}

// explainRefusal replaces an error of parseRecords whose cause is a code fence or an invisible character.
func (f *zoneFile) explainRefusal(text string, err error) error {
	cause := pasted.Blame(text, func(mended string) bool {
		_, err := f.parseRecords(mended)
		return err == nil
	})
	if cause == "" {
		return err
	}

	return errors.New(cause)
}

// parseOwner returns the name and TTL that a record would have after text, which ends in its owner.
func (f *zoneFile) parseOwner(text string) (mdns.RR_Header, error) {
	rrs, err := f.parseRecords(text + " TXT x")
	if err != nil {
		return mdns.RR_Header{}, err
	}
	return *rrs[0].Header(), nil
}

// parseRecords returns at least one record, or an error.
func (f *zoneFile) parseRecords(text string) (rrs []mdns.RR, err error) {
	// At the very end of its input, the parser would accept a record without data.
	p := mdns.NewZoneParser(strings.NewReader(text+"\n\n"), f.origin, "")
	p.SetDefaultTTL(f.ttl)
	for rr, ok := p.Next(); ok; rr, ok = p.Next() {
		rrs = append(rrs, rr)
	}

	switch {
	case p.Err() != nil:
		reason, _, _ := strings.Cut(p.Err().Error(), " at line: ") // which counts from the entry
		return nil, errors.New(strings.TrimPrefix(reason, "dns: "))
	case len(rrs) == 0:
		return nil, fmt.Errorf("%.60q is not a record", strings.TrimSpace(text))
	}

	return rrs, nil
}

func (f *zoneFile) addRecord(rr mdns.RR) error {
	h := rr.Header()
	owner, err := f.zone.ownerName(h.Name)
	switch {
	case err != nil:
		return err
	case h.Class != mdns.ClassINET:
		return recordError(owner, "class", errors.New("only IN is served"))
	case h.Ttl > maxTTL:
		return recordError(owner, "TTL", fmt.Errorf("%d s is more than %d", h.Ttl, maxTTL))
	case h.Rrtype == mdns.TypeSOA:
		f.hasSOA = true
		return nil
	}

	h.Name = owner
	if err := f.validator.validate(rr, f.records[owner], f.zone.apexOf(owner)); err != nil {
		return recordError(owner, "", err)
	}

	f.records[owner], f.signed = append(f.records[owner], rr), f.signed || h.Rrtype == mdns.TypeRRSIG
	return nil
}

func (f *zoneFile) skipRecord(err error) { f.skipped = append(f.skipped, f.errorAtLine(err)) }

// errorAtLine returns err as a FieldError that names the current line.
func (f *zoneFile) errorAtLine(err error) error {
	field, ok := errors.AsType[*clusterparts.FieldError](err)
	if !ok {
		field = &clusterparts.FieldError{Object: f.zone.origin, Path: "zone file", Reason: err.Error()}
	}
	field.Reason = fmt.Sprintf("line %d: %s", f.line, field.Reason)
	return field
}

func (f *zoneFile) publishRecords() {
	z := f.zone
	z.replaceStaticRecords(f.records, len(f.skipped))
	if f.hasSOA {
		z.log.Info("dns: the zone file's SOA record is replaced by a generated one", "zone", z.origin)
	}
	if f.signed {
		z.log.Info("dns: the zone file is signed, but answers carry no signatures", "zone", z.origin)
	}
}
