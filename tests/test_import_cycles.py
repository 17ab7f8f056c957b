"""Import cycles stay small, also through imports inside functions and for type checking."""

import grimp
import networkx


def test_no_import_cycle_has_more_than_five_modules():
    imports = grimp.build_graph("agentbus", cache_dir=None)
    modules = imports.modules - {"agentbus", "agentbus._upward"}  # These two import their names on first use.
    graph = networkx.DiGraph(
        (module, imported) for module in modules for imported in imports.find_modules_directly_imported_by(module)
    ).subgraph(modules)
    assert len(graph) > 500
    assert [sorted(cycle) for cycle in networkx.strongly_connected_components(graph) if len(cycle) > 5] == []
