#include "CRE2.h"

#include <re2/re2.h>

#include <vector>

struct cre2 : RE2 {
    using RE2::RE2;
};

cre2 *cre2_compile(const char *pattern, size_t length, int64_t memory_bytes_max) {
    RE2::Options options;
    options.set_log_errors(false);
    options.set_max_mem(memory_bytes_max);
    return new cre2(re2::StringPiece(pattern, length), options);
}

void cre2_free(cre2 *expression) { delete expression; }

const char *cre2_error(const cre2 *expression) { return expression->ok() ? nullptr : expression->error().c_str(); }

int cre2_group_count(const cre2 *expression) { return expression->NumberOfCapturingGroups(); }

int cre2_group_number(const cre2 *expression, const char *name) {
    const auto &groups = expression->NamedCapturingGroups();
    auto found = groups.find(name);
    return found == groups.end() ? -1 : found->second;
}

bool cre2_find(const cre2 *expression, const uint8_t *text, size_t length, size_t start, ptrdiff_t *offsets, int count) {
    // RE2 marks a group that did not match with a null pointer, so empty text needs an address too.
    const char *base = text ? reinterpret_cast<const char *>(text) : "";
    std::vector<re2::StringPiece> groups(count);
    if (!expression->Match(re2::StringPiece(base, length), start, length, RE2::UNANCHORED, groups.data(), count)) {
        return false;
    }
    for (const auto &group : groups) {
        *offsets++ = group.data() ? group.data() - base : -1;
        *offsets++ = group.data() ? group.data() + group.size() - base : -1;
    }
    return true;
}
