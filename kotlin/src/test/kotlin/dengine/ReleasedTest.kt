package dengine

import java.io.File
import org.jetbrains.kotlin.abi.tools.AbiFilters
import org.jetbrains.kotlin.abi.tools.AbiTools
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Test

class ReleasedTest {
    /** Programs that were compiled with a released jar run with this one: every public class and member is there as it was. */
    @Test
    fun `everything released is there`() {
        val directory = File(Client::class.java.protectionDomain.codeSource.location.toURI())
        val classes = directory.walk().filter { it.extension == "class" && "/dengine/internal/" !in it.path }.asIterable()
        val dump = StringBuilder()
        AbiTools.getInstance().printJvmDump(dump, classes, AbiFilters.EMPTY)
        // The members of a class stand in its braces, and what it extends behind a colon.
        var owner = ""
        val today = dump.lines().filter { it.isNotEmpty() && it != "}" }.flatMap { line ->
            if (line.startsWith('\t')) return@flatMap listOf("$owner: ${line.trim()}")
            val declared = line.removeSuffix(" {").split(" : ", ", ")
            owner = declared.first().substringAfterLast(' ')
            listOf(declared.first()) + declared.drop(1).map { "$owner is a $it" }
        }
        // Code that was compiled against a final class or method also runs with an open one.
        val asFinal = today.map { it.replace(Regex("public (?=(synthetic )?(class|fun) )"), "public final ") }
        val check = ProcessBuilder("../tests/released/check", "kotlin.txt").redirectErrorStream(true).start()
        check.outputStream.writer().use { it.write((today + asFinal).joinToString("\n")) }
        assertEquals("", check.inputStream.reader().readText())
        assertEquals(0, check.waitFor())
    }
}
