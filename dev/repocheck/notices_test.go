package repocheck

import (
	"regexp"
	"strings"
	"testing"
)

var (
	// codeConstant matches the declaration of a notice code or an allocator state, and captures its value.
	codeConstant = regexp.MustCompile(`(?:\w +(?:\w+\.)?(?:NoticeCode|IPAMCode) += ` +
		`|Notice\w+ += declare(?:\(|In\("\w+", ))"([^"]+)"`)
	// codeRow matches a table row that gives the meaning of a code, and captures the code.
	codeRow = regexp.MustCompile("(?m)^\\| `([^`]+)` \\| \\S.* \\|$")
)

// The API promises stable codes, so the manual must list each code that exists, and no other.
func TestNoticeCodesAreDocumented(t *testing.T) {
	const page = "docs/notices.md"
	files := repository(t)
	declaredIn := map[string]string{}
	for path, text := range files {
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, m := range codeConstant.FindAllStringSubmatch(text, -1) {
			declaredIn[m[1]] = path
		}
	}
	if len(declaredIn) == 0 {
		t.Fatal("found no notice codes in the source")
	}

	documented := map[string]bool{}
	for _, m := range codeRow.FindAllStringSubmatch(files[page], -1) {
		documented[m[1]] = true
		if declaredIn[m[1]] == "" {
			t.Errorf("%s lists the code %q, which no package declares", page, m[1])
		}
	}
	for code, path := range declaredIn {
		if !documented[code] {
			t.Errorf("%s declares the code %q: add it to %s", path, code, page)
		}
	}
}
