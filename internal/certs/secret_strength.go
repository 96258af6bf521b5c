package certs

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// No rule can prove that a text is random. These rules catch what people type in place of a random text. They must
// never become stricter, since a cluster would then not start after an upgrade.
const (
	minSecretLen    = 22 // 128 bits in base64
	minHexSecretLen = 32 // 128 bits in hex
	minDistinct     = 6  // characters
	minSurprising   = 16 // characters that do not follow from those before them
	minCommonPairs  = 10 // in a text that is taken for words
)

const (
	hexDigits    = "0123456789abcdef"
	base32Digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"

	// sequences are what people type to fill a length, forwards or backwards.
	sequences = "abcdefghijklmnopqrstuvwxyz 01234567890 qwertyuiop asdfghjkl zxcvbnm 1qaz2wsx3edc4rfv !@#$%^&*()"
	// fillers are the usual parts of placeholders.
	fillers = "password passw0rd p@ssw0rd secret s3cr3t changeme example quickbrownfoxjumpsoverthelazydog"

	// pathStarts are more than a slash, with which base64 may begin too.
	pathStarts    = "./ ../ ~/ /etc/ /run/ /var/ /tmp/ /mnt/ /opt/ /srv/ /usr/ /data/ /home/ /root/ /Users/"
	variableChars = "${}()_ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

	// commonPairs are the pairs of letters that make up most English words.
	commonPairs = "ab ac ad ag ai al am an ap ar as at av ay ba be bl bo bu ca ce ch ci ck cl co cr ct cu da de di " +
		"do du ea ec ed ee ef el em en ep er es et ev ex ey fa fe fi fo fr ga ge gh go gr ha he hi ho ia ic id ie " +
		"if ig il im in io ir is it iv ke la ld le li ll lo lu ly ma me mi mo mp my na nc nd ne ng ni no ns nt oc " +
		"od of ol om on oo op or os ot ou ov ow pa pe pl po pp pr ra rd re ri ro rs rt ru ry sa se sh si so sp ss " +
		"st su ta te th ti to tr ts tt tu ty uc ue ul um un up ur us ut va ve vi wa we wh wi wo yo"
)

// findWeakness returns why a secret of printable ASCII could be guessed, or "".
func findWeakness(secret string) string {
	lower := strings.ToLower(secret)

	switch {
	case len(secret) < minSecretLen:
		return fmt.Sprintf("it has fewer than %d characters", minSecretLen)
	case len(secret) < minHexSecretLen && consistsOf(secret, hexDigits):
		return fmt.Sprintf("it has fewer than %d hex digits", minHexSecretLen)
	case countDistinct(lower) < minDistinct || countSurprising(lower) < minSurprising:
		return "it is mostly repetitions, sequences or placeholders"
	case !hasGeneratedForm(secret) && readsAsWords(secret):
		return "it is made of words, like a password, a placeholder or a path"
	case !hasGeneratedForm(secret) && isReference(secret):
		return "it is a path, or a variable that was not expanded"
	case encodesWeakText(secret):
		return "it is the base64 of a text that could be guessed"
	}

	return ""
}

func consistsOf(s, alphabet string) bool { return strings.Trim(s, alphabet) == "" }

func countDistinct(s string) int {
	chars := []byte(s)
	slices.Sort(chars)
	return len(slices.Compact(chars))
}

// countSurprising counts the characters that continue no repetition, filler or sequence.
func countSurprising(s string) int {
	count := len(s)
	for i := 2; i < len(s); i++ {
		triple := s[i-2 : i+1]
		isKnown := strings.Contains(s[:i], triple) || strings.Contains(fillers, triple)
		isInterleaved := i >= 4 && isSequence(s[i-4], s[i-2], s[i]) // as in a1b2c3

		if isKnown || isInterleaved || isSequence(s[i-2], s[i-1], s[i]) {
			count--
		}
	}

	return count
}

func isSequence(a, b, c byte) bool {
	return a == b && b == c ||
		strings.Contains(sequences, string([]byte{a, b, c})) || strings.Contains(sequences, string([]byte{c, b, a}))
}

// hasGeneratedForm recognizes hex, a UUID, 32 bytes in base64, and the result of crypto/rand.Text. One of these may
// read as words by chance.
func hasGeneratedForm(s string) bool {
	decoded, err := base64.StdEncoding.DecodeString(s)
	isBase64 := err == nil && len(decoded) == 32
	isRandText := len(s) == 26 && consistsOf(s, base32Digits)

	return isBase64 || isRandText || consistsOf(strings.ToLower(s), hexDigits+"-")
}

// readsAsWords reports whether three in five pairs of neighbours are common in English. In random base64, about one in
// eight is. Punctuation and numbers do not count either way.
func readsAsWords(s string) bool {
	isAlphanumeric := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

	pairs, common := 0, 0
	for i := 1; i < len(s); i++ {
		a, b := rune(s[i-1]), rune(s[i])
		if !isAlphanumeric(a) || !isAlphanumeric(b) || unicode.IsDigit(a) && unicode.IsDigit(b) {
			continue
		}

		pairs++
		beginsWord := unicode.IsLower(a) && unicode.IsUpper(b)
		if !beginsWord && strings.Contains(commonPairs, strings.ToLower(s[i-1:i+1])) {
			common++
		}
	}

	return common >= minCommonPairs && 5*common >= 3*pairs
}

// isReference recognizes a text that says where the secret is. All nodes would agree on it, so nobody would notice.
func isReference(s string) bool {
	for start := range strings.FieldsSeq(pathStarts) {
		if strings.HasPrefix(s, start) {
			return true
		}
	}

	return strings.HasPrefix(s, "$") && consistsOf(s, variableChars)
}

// encodesWeakText recognizes a password that went through base64, as for a Secret of Kubernetes.
func encodesWeakText(s string) bool {
	decoded, err := base64.StdEncoding.DecodeString(s)
	text := strings.TrimRight(string(decoded), "\r\n")
	return err == nil && isPrintableASCII(text) && findWeakness(text) != ""
}
