/* Smith-Waterman alignment of proteins, with a linear gap penalty.
 *
 * The input is a query and then any number of other proteins, separated by white space.
 * The output has one line for each other protein, with the score of its best local alignment with the query.
 */
#include <stdio.h>
#include <string.h>

enum { MATCH = 5, MISMATCH = -2, GAP = 4, LONGEST = 40000 };

static char query[LONGEST + 2], protein[LONGEST + 2];
static int above[LONGEST + 1];

static inline int larger(int a, int b) { return a > b ? a : b; }

static int best_score(int length) {
    int best = 0;
    memset(above, 0, (length + 1) * sizeof *above);
    for (const char *residue = protein; *residue; residue++) {
        int diagonal = 0, score = 0;
        for (int column = 0; column < length; column++) {
            int paired = diagonal + (*residue == query[column] ? MATCH : MISMATCH);
            diagonal = above[column];
            score = larger(larger(larger(paired, 0), diagonal - GAP), score - GAP);
            above[column] = score;
            best = larger(best, score);
        }
    }
    return best;
}

int main(void) {
    if (scanf("%40001s", query) != 1 || strlen(query) > LONGEST) return 2;
    while (scanf("%40001s", protein) == 1) {
        if (strlen(protein) > LONGEST) return 2;
        printf("%d\n", best_score(strlen(query)));
    }
    return 0;
}
