package dengine

import (
	"cmp"
	"strconv"
	"strings"
)

// Token is a fencing token: each holder of a lock, or leader of an election, has a greater token than earlier ones. A
// process cannot be certain that it still holds a lock when its request reaches another system. Send the token with the
// request, so that the resource can remember the greatest token and reject smaller ones.
//
// Use [Token.Compare] for equality too: == also compares the epoch, which the text of a token lacks.
type Token struct {
	// Epoch is the restore epoch of the cluster. It is 0 in a token that was parsed from one integer.
	Epoch uint64
	// Revision is the token's value. It also grows across restores.
	Revision Revision
}

// Compare returns a negative number if t is older than other, a positive one if it is newer, and 0 if they are equal.
func (t Token) Compare(other Token) int {
	return cmp.Compare(t.Revision, other.Revision)
}

// String returns the token as one integer, its revision, which fits a signed 64-bit column.
func (t Token) String() string {
	return strconv.FormatUint(uint64(t.Revision), 10)
}

// ParseToken parses what [Token.String] returns, and the form epoch.revision of releases up to 0.8.0. For any other
// text, it fails with ErrInvalidArgument.
func ParseToken(text string) (Token, error) {
	before, after, hasEpoch := strings.Cut(text, ".")
	if !hasEpoch {
		before, after = "0", text
	}
	epoch, epochErr := strconv.ParseUint(before, 10, 64)
	revision, revisionErr := strconv.ParseUint(after, 10, 64)
	if epochErr != nil || revisionErr != nil {
		return Token{}, notSent(ErrInvalidArgument, "%q is not a fencing token: expected an integer, such as 42", text)
	}
	return Token{Epoch: epoch, Revision: Revision(revision)}, nil
}
