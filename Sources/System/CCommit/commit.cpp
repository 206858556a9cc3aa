// Finds the commit in the last line of Git's reflog, "OLD NEW NAME ...", at compile time.
//
// The reflog is an input of this file, so a build notices each new commit. SwiftPM caches the result of Package.swift,
// whose Context.gitInformation would therefore be out of date. Only the digits get into the executable.
#include "commit.h"

#pragma clang diagnostic ignored "-Wc23-extensions"

namespace {

// A source archive and a linked worktree have no such file.
constexpr unsigned char reflog[] = {
    '\n',
#if __has_embed("../../../.git/logs/HEAD")
#embed "../../../.git/logs/HEAD"
#endif
};

struct Commit {
    char digits[13] = {};
};

constexpr Commit lastCommit() {
    const unsigned long end = sizeof reflog - 1;
    unsigned long index = end;
    while (index > 0 && reflog[index - 1] != '\n') index--;
    while (index < end && reflog[index++] != ' ') {}
    Commit commit;
    for (unsigned long digit = 0; digit + 1 < sizeof commit.digits && index < end; digit++) {
        commit.digits[digit] = reflog[index++];
    }
    return commit;
}

constexpr Commit commit = lastCommit();

}  // namespace

const char *peerbuild_commit(void) { return commit.digits; }
