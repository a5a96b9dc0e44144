package dengine

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Token is a fencing token: each holder of a lock, or leader of an election, has a greater token than earlier ones. A
// process cannot be certain that it still holds a lock when its request reaches another system. Send the token with the
// request, so that the resource can remember the greatest token and reject smaller ones.
type Token struct {
	Epoch    uint64
	Revision Revision
}

// Compare returns a negative number if t is older than other, a positive one if it is newer, and 0 if they are equal.
func (t Token) Compare(other Token) int {
	if order := cmp.Compare(t.Epoch, other.Epoch); order != 0 {
		return order
	}
	return cmp.Compare(t.Revision, other.Revision)
}

// String returns the token in the CLI's format, such as 1.42. Compare tokens with Compare, never as strings.
func (t Token) String() string {
	return fmt.Sprintf("%d.%d", t.Epoch, t.Revision)
}

// ParseToken parses what [Token.String] returns. For any other text, it fails with ErrInvalidArgument.
func ParseToken(text string) (Token, error) {
	before, after, _ := strings.Cut(text, ".")
	epoch, epochErr := strconv.ParseUint(before, 10, 64)
	revision, revisionErr := strconv.ParseUint(after, 10, 64)
	if epochErr != nil || revisionErr != nil {
		return Token{}, notSent(ErrInvalidArgument, "%q is not a fencing token: expected epoch.revision, such as 1.42", text)
	}
	return Token{Epoch: epoch, Revision: Revision(revision)}, nil
}
